# shellcheck shell=bash
# 30 pipelines without retries outlast a restart of every node, and 30 s without a majority. It uses functions.sh.
machines=(s1 s2 s3 w1)
ids=()
install -d -m 777 /run/shared/outage
# The long steps wait for this lock.
exec {lock}>/run/shared/outage/lock
flock "$lock"
cp node/tests/installed/outage/* "$SPECS"
capstan spec push --yes "$SPECS" >/dev/null

has_state() {
  api "/cluster/v1/requests/$1/outline" | jq --exit-status "any(.. | objects; .name == \"$2\" and .state == \"$3\")"
}

for n in {1..30}; do
  ids+=("$(detach outlast "machine=${machines[n % 4]}" "number=$n")")
done
for id in "${ids[@]}"; do
  await has_state "$id" long RUNNING
done

# While its guardian is frozen, a node accepts a try and cannot start it. Then the node crashes.
signal w1 capstan-guardian STOP
ids+=("$(detach unstarted)")
await has_state "${ids[-1]}" barrier FAIL
signal w1 capstan KILL
signal w1 capstan-guardian CONT
await has_state "${ids[-1]}" claimed COMPLETE

for machine in "${machines[@]}"; do
  on "$machine" systemctl restart capstan
  await capstan run --where "name=$machine" -- true
done

signal s1 capstan STOP
signal s2 capstan STOP
sleep 30
signal s1 capstan CONT
signal s2 capstan CONT
await capstan run -- true

touch /run/shared/outage/over
flock --unlock "$lock"
for id in "${ids[@]}"; do
  capstan request wait "$id" || { capstan request show "$id" && false; }
done
for machine in "${machines[@]}"; do
  prints 'adopted.*tries=[1-9]' on "$machine" journalctl --quiet --grep adopted
  not on "$machine" journalctl --quiet --grep 'panicked at|cannot remove'
  await not prints . on "$machine" ls /var/lib/capstan-work/jobs
done
