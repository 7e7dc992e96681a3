# Before cluster version 5, a restart stops the steps of a node. These may run again.
secrets: {PASSWORD: upgrade/password}
steps:
  build: {idempotent: true, run: 'sleep 1; echo "length=${#PASSWORD}" >>"$CAPSTAN_OUTPUT"'}
  test:
    each: [server, worker]
    where: {kind: "${{ item }}"}
    idempotent: true
    image: busybox
    run: [test, "${{ steps.build.length }}", "=", "13"]
finally:
  report: {idempotent: true, run: echo done}
