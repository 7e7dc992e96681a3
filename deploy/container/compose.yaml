# Three Capstan nodes on one machine, to try and to copy. In production give each node its own machine, as
# docs/start/install.md shows: a cluster on one machine fails with it.
#
#   docker compose --file deploy/container/compose.yaml up --build --detach
#   docker compose --file deploy/container/compose.yaml exec node-1 capstan cluster status
#   curl http://127.0.0.1:8641/ready
#
# The paths below are relative to this file.

name: capstan

# The parts that all nodes share.
x-node: &node
  # node-1 builds it.
  image: capstan
  pull_policy: never
  # Restarts a node after a crash (exit code 1, 70, 74 or a signal) and with the machine, but not after
  # `stop`. The waits double up to a minute. Compose does not look at exit codes, so it also restarts a node
  # with a wrong configuration, and one that was removed from its cluster (78): see the log, and delete the
  # container.
  restart: unless-stopped
  # A node ends within 70 s: it hands over its work and closes its data. After this limit Docker kills it.
  stop_grace_period: 75s
  # These limits also apply to jobs: they cannot become root, and write only to volumes and /tmp.
  cap_drop: [ALL]
  # With these the node runs jobs as another user. Jobs get none of them.
  cap_add: [SETUID, SETGID, CHOWN, KILL, DAC_OVERRIDE, FOWNER]
  # With no-new-privileges, only root gets them. The entrypoint switches to the user 8641 at once.
  user: root
  security_opt: ["no-new-privileges:true"]
  read_only: true
  tmpfs: ["/tmp:size=256m,mode=1777"]
  # Stops a fork bomb in a job.
  pids_limit: 4096
  ulimits:
    # For the files of RocksDB, and a connection for each client.
    nofile: 65536
  networks: [peers]

# Every setting has a variable: CAPSTAN_HTTP_LISTEN is http.listen in the configuration file. The image sets
# the addresses to listen on and the directories.
x-environment: &environment
  # ID=PEER,HTTP for each voter, the same list on every node, with names and ports of the network `peers`.
  CAPSTAN_VOTER: "1=node-1:8741,node-1:8641;2=node-2:8741,node-2:8641;3=node-3:8741,node-3:8641"
  # By this secret the nodes recognise each other until the cluster knows their keys. Choose your own.
  CAPSTAN_PEER_SECRET: "a secret for trying Capstan"
  # Lets callers in without a token. Everybody who reaches the API of a node can run programs in its
  # container. Only these nodes use the network `peers`, and the ports below are published on loopback.
  CAPSTAN_INSECURE: "true"
  # JSON, for programs that collect the logs of containers.
  CAPSTAN_LOG_FORMAT: json
  # Jobs that run at the same time on each node. The default of 16 for each core would count every core three
  # times, because the nodes share the machine.
  CAPSTAN_JOBS_SLOTS: "8"

services:
  node-1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/container/Containerfile
    environment:
      <<: *environment
      # The id of this node among the voters. It belongs to the volume: never use the volume of another node.
      CAPSTAN_NODE_ID: "1"
    # The HTTP API, for clients on this machine. Port 8741 for peers is not published.
    ports: ["127.0.0.1:8641:8641"]
    volumes:
      - node-1:/var/lib/capstan
      - node-1-volumes:/var/lib/capstan-volumes
      # The specs, the programs that they call, and your own job types: the same on every node.
      - ../../examples/specs:/etc/capstan/specs:ro
      - ../../examples/bin:/usr/local/lib/capstan/bin:ro
      - ../../examples/jobs:/usr/local/lib/capstan/jobs:ro

  node-2:
    <<: *node
    depends_on: [node-1]
    environment:
      <<: *environment
      CAPSTAN_NODE_ID: "2"
    ports: ["127.0.0.1:8642:8641"]
    volumes:
      - node-2:/var/lib/capstan
      - node-2-volumes:/var/lib/capstan-volumes
      - ../../examples/specs:/etc/capstan/specs:ro
      - ../../examples/bin:/usr/local/lib/capstan/bin:ro
      - ../../examples/jobs:/usr/local/lib/capstan/jobs:ro

  node-3:
    <<: *node
    depends_on: [node-1]
    environment:
      <<: *environment
      CAPSTAN_NODE_ID: "3"
    ports: ["127.0.0.1:8643:8641"]
    volumes:
      - node-3:/var/lib/capstan
      - node-3-volumes:/var/lib/capstan-volumes
      - ../../examples/specs:/etc/capstan/specs:ro
      - ../../examples/bin:/usr/local/lib/capstan/bin:ro
      - ../../examples/jobs:/usr/local/lib/capstan/jobs:ro

networks:
  # For the nodes. Jobs can reach other networks through it.
  peers: {}

# Two for each node. They outlive the containers. `down --volumes` deletes the data of the cluster.
volumes:
  node-1: {}
  node-1-volumes: {}
  node-2: {}
  node-2-volumes: {}
  node-3: {}
  node-3-volumes: {}
