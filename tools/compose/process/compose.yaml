services:
  plain:
    image: ${REGISTRY}/busybox
    command: sleep 1d
  image:
    image: ${REGISTRY}/web
    healthcheck: {disable: true}
    command: [-p, "8081"]
  tuned:
    image: ${REGISTRY}/web
    healthcheck: {disable: true}
    entrypoint: sleep 1d
    init: true
    user: "1234:50"
    working_dir: /new/dir
    hostname: chosen
    environment: {GREETING: "", PORT: 3000, QUOTED: 'a "b" $$c', LINES: "a\nb", FROM_SHELL: null, UNSET: null}
    read_only: true
    tmpfs: [/scratch, "/small:size=1m,mode=750"]
    shm_size: 16m
    ulimits: {nofile: {soft: 500, hard: 1000}, core: 0}
    cap_drop: [ALL]
    cap_add: [CHOWN]
    security_opt: ["no-new-privileges:true"]
    sysctls: {net.ipv4.tcp_keepalive_time: 777}
