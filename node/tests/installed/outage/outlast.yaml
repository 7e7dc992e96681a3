# A step that starts twice fails at its mkdir.
args: {machine: {}, number: {type: number}}
where: {name: "${{ args.machine }}"}
workspace: true
steps:
  fetch: mkdir fetch; echo "name=build-$number" >>"$CAPSTAN_OUTPUT"
  build:
    steps:
      long:
        secrets: {PASSWORD: rows/password}
        run: |
          mkdir long
          echo "before=$PASSWORD" >long/result
          echo "begun=yes" >>"$CAPSTAN_OUTPUT"
          flock --shared /run/shared/outage/lock test -e /run/shared/outage/over
        artifacts: [long]
      contained:
        needs: []
        if: args.number <= 4
        image: busybox
        run: mkdir contained; until wget -qO- http://10.0.0.1:8000/outage/over 2>/dev/null; do sleep 1; done
      # So that each fault also falls between two steps.
      short:
        needs: []
        each: [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t, u, v, w, x, y, z]
        parallel: 1
        run: mkdir "short-$item"; [ -e /run/shared/outage/over ] || sleep "2.$RANDOM"
  check:
    env: {OUTPUTS: "${{ steps.fetch.name }} ${{ steps.long.begun }}"}
    run: test "$OUTPUTS" = "build-$number yes"; rmdir fetch short-{a..z}
finally:
  clean: rm long/result
