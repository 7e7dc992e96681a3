description: Uses most keys of the steps format, and waits for an approval
args:
  version: {pattern: '\d+', default: "7", description: The version to ship}
  hosts: [one, two]
  careful: false
limit: {max: 1, by: [version]}
priority: 7
files: [notes.txt]
triggers:
  nightly: {cron: "30 2 * * *", zone: Europe/Berlin, overlap: wait}
  leap: {cron: "0 0 29 2 *", late: 1s}
  hook: {webhook: shop/hook, if: body.ref == 'main', args: {version: "${{ body.version }}"}}
  lost: {after: node/999, state: LOST}
steps:
  build:
    run: echo "image=shop:$version" >>"$CAPSTAN_OUTPUT"
    lock: {name: builder, max: 2, by: [version]}
    retry: {times: 2, wait: 1s, backoff: 2, wait_max: 1m}
    timeout: 1h
    idempotent: true
  skipped: {if: args.careful, run: [sleep, "1"]}
  may_fail: {run: exit 3, shell: sh, continue_on_error: true}
  listed: {each: "${{ args.hosts }}", parallel: 1, fail_fast: false, run: echo "$item"}
  group:
    workspace: true
    steps:
      write: echo kept >file
      read: cat file
  remote: {everywhere: {role: gpu}, run: echo "$CAPSTAN_MACHINE_NAME"}
  nap: {sleep: 1ms}
  child: {request: sleep, with: {ms: "1"}}
  gate: {approve: Ship it?}
  ship:
    run: echo "$IMAGE $(cat notes.txt) $(tr a-z A-Z <<<"$PASSWORD") $(wc -c <"$CAPSTAN_SECRETS/hook")"
    env: {IMAGE: "${{ steps.build.image }}"}
    secrets: {PASSWORD: shop/db}
    secret_files: {hook: shop/hook}
finally:
  report: [echo, "${{ request.state }}"]
