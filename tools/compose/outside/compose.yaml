services:
  box:
    image: ${REGISTRY}/busybox
    command: sleep 1d
    dns: [198.51.100.2]
    cap_add: [NET_ADMIN, NET_RAW]
    stop_signal: KILL
