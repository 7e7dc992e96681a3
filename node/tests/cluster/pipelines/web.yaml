process_guid: web
domain: tests
rootfs: preloaded:host
instances: 1
ports: [8080]
env: [{name: GATE, value: ""}]
action:
  run:
    path: sh
    args:
      - -c
      - |
        echo >>"$GATE.began"
        while [ -e "$GATE.held" ]; do sleep 0.05; done
        exec python3 -m http.server "$CAPSTAN_PORT_8080"
    user: nobody
health: {http: /}
stop: {after: 0s}
update: {healthy_for: 0s}
