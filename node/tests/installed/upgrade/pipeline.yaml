# No step is idempotent, so each must outlast the restart of its node.
secrets: {PASSWORD: upgrade/password}
steps:
  build: {run: 'sleep 1; echo "length=${#PASSWORD}" >>"$CAPSTAN_OUTPUT"'}
  test:
    each: [server, worker]
    where: {kind: "${{ item }}"}
    image: busybox
    run: [test, "${{ steps.build.length }}", "=", "13"]
finally:
  report: {run: echo done}
