services:
  base:
    image: ${REGISTRY}/busybox
    command: sleep 1d
    working_dir: /tmp
    env_file: variables
    environment: [BASE=base, CHILD=base]
    tmpfs: [/base]
    volumes: ["./origin:/origin:ro"]
