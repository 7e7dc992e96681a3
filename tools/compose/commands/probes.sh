# shellcheck shell=bash
# The commands beside `up`: their output, exit codes and signals.
mkdir --mode=777 "$HOST_PATH/commands"
log=$HOST_PATH/commands/log
await_start() {
  await inside app "grep -c start /host/log | grep -x $1"
}

compose up -d app
await_start 1
probe dependency inside app 'cat /www/setup'

probe exec-status inside app 'echo output; echo error >&2; exit 7'
probe exec-input compose exec -T app cat <<<input
probe exec-flags compose exec -T -u app -w /tmp -e COLOUR=blue app sh -c 'id -u; pwd; env | grep COLOUR'
probe exec-unknown outcome inside unknown true

run=(compose run --rm -T --no-deps)
probe run-default "${run[@]}" tool
probe run-arguments "${run[@]}" tool --flag 'two words'
probe run-entrypoint "${run[@]}" --entrypoint echo tool
probe run-status "${run[@]}" app sh -c 'env | grep COLOUR; cat /host/setup; echo error >&2; exit 7'
probe run-input "${run[@]}" app head -n 1 <<<input
probe run-flags "${run[@]}" -u app -w /tmp -e COLOUR=blue app sh -c 'id -u; pwd; env | grep COLOUR'
probe run-network "${run[@]}" --entrypoint wget tool -q -O - http://app/

compose restart app
await_start 2
probe restart cat "$log"

compose stop app
probe stop cat "$log"
probe exec-stopped outcome inside app true
compose start app
await_start 3
probe start cat "$log"

compose stop app
compose up -d app
await_start 4
compose down
probe down cat "$log"
probe only-named ls "$HOST_PATH/commands"
