# Each key of manifests. table.rs describes this file.

--- # environment
run: echo "started with $PASSWORD"; exec sleep 600
user: app
env: {WORD: hello}
secrets: {PASSWORD: rows/password}
secret_files: {key: rows/password}
files:
  - {path: $TOPetc/app.conf, text: workers}
  - {path: $TOPbin/hook, base64: IyEvYmluL3NoCmVjaG8gaG9va2VkCg==, mode: "0755"}
health: {command: [test, -r, etc/app.conf], every: 5s, timeout: 1m, retries: 2}
stop: {within: 1s}
#$ apply
#$ logs 'started with \*\*\*'
#$ inside 'test "$WORD $(cat etc/app.conf) $(bin/hook)" = "hello workers hooked"'
#$ inside 'test "$PASSWORD $(cat "$CAPSTAN_SECRETS/key")" = "correct-horse correct-horse"'
#$ prints "^$([[ $KIND == host ]] && echo capstan-work || echo app)$" capstan exec "$ID" -- id -un

--- # overlap
node: $MACHINE
run: until [ -e data/second ]; do sleep 0.1; done; echo "saw the next one"; exec sleep 600
volumes: [{name: $ID, path: $TOPdata}]
overlap: true
stop: {within: 1s}
#$ capstan volume create "$ID" --node "$MACHINE"
#$ apply
#$ apply --set 'run=touch data/second; exec sleep 600' --set update.healthy_for=5s
#$ prints 'saw the next one' capstan lrp logs "$ID" --version 1

--- # storage
cell: $MACHINE
run: echo start >>data/starts; cp data/starts host/; exec sleep 600
volumes: [{name: $ID, path: $TOPdata}, {host: /run/shared/$ID, path: $TOPhost}]
stop: {within: 1s}
#$ capstan volume create "$ID" --cell "$MACHINE"
#$ apply
#$ await test -s "$DIR/starts"
#$ capstan lrp kill "$ID" 0
#$ await prints 2 grep -c start "$DIR/starts"
#$ fails 'is mounted by' capstan volume export "$ID" "$DIR/v.tar"
#$ capstan volume export "$ID" --live | gzip >"$DIR/v.tgz"
#$ inside 'echo start >>data/starts'
#$ capstan lrp scale "$ID" 0
#$ capstan volume import "$ID" "$DIR/v.tgz" --yes
#$ head -c -20 "$DIR/v.tgz" | fails damaged capstan volume import "$ID" --yes
#$ head -c -20 "$DIR/v.tgz" | fails damaged capstan volume import "$ID-2" --cell "$MACHINE"
#$ fails 'there is no volume' capstan volume import "$ID-2" "$DIR/v.tgz"
#$ capstan lrp scale "$ID" 1
#$ await prints 3 grep -c start "$DIR/starts"

--- # updates
run: cd "$(mktemp -d)"; echo "$VERSION" >index.html; exec $HTTPD "$PORT"
env: {VERSION: one}
label: first
instances: 2
ports: [8080]
health: {http: /, port: 8080}
start_timeout: 120
stop: {after: 0s, within: 1s}
update: {order: start-first, at_once: 2, canaries: 1, promote_after: 1s, healthy_for: 1s, within: 2m, on_failure: revert}
#$ apply
#$ prints one get "$(endpoint "$ID")"
#$ prints canary apply --set env.VERSION=held --set update.promote_after=1h
#$ prints 'runs on all 2' capstan lrp promote "$ID"
#$ await prints 'runs on all 2' apply --set env.VERSION=two --set label=second
#$ prints two get "$(endpoint "$ID")"
#$ fails 'back at version 3' apply --set run=/bin/false --set label=third
#$ prints second capstan lrp history "$ID"

--- # publish
everywhere: {name: $MACHINE}
run: cd "$(mktemp -d)"; echo fixed >index.html; exec $HTTPD $FIXED_PORT
ports: [$FIXED_PORT]
publish: ["$FIXED_PORT:$FIXED_PORT"]
health: {tcp: $FIXED_PORT}
stop: {after: 0s, within: 1s}
#$ apply
#$ prints fixed get "$ADDRESS:$FIXED_PORT"

--- # sockets
everywhere: {name: $MACHINE}
run: >-
  cd "$(mktemp -d)"; test "$LISTEN_FDS $LISTEN_FDNAMES $LISTEN_PID" = "1 web $$" && readlink /proc/$$/fd/3 >index.html;
  exec $HTTPD $PORT
ports: [8080]
publish: ["1$FIXED_PORT:1$FIXED_PORT"]
sockets: {web: 1$FIXED_PORT}
health: {http: /}
health_host: rows.test
stop: {after: 0s, within: 1s}
#$ apply
#$ prints '^socket:' get "$(api "/v1/actual_lrps/$ID" | jq -r '.[0] | "\(.address):\(.ports[0].host_port)"')"
#$ await timeout 1 bash -c ": </dev/tcp/$ADDRESS/1$FIXED_PORT"

--- # resources
run: exec sleep 600
per_node: 1
memory_mb: 64
disk_mb: 32
cpu_weight: 50
stop: {within: 1s}
#$ apply
#$ if has_controllers; then
#$   inside 'cd "/sys/fs/cgroup$(sed -n "s/^0:://p" /proc/self/cgroup)"; grep -x 67108864 memory.max; grep -x 50 cpu.weight'
#$ else
#$   prints 'memory would not be limited.*lacks the controller' capstan lrp explain "$ID"
#$ fi
#$ prints '64 MiB of memory and 32 MiB of disk' capstan lrp explain "$ID"
#$ prints 'would find no node.*per_cell' capstan lrp explain "$ID"

--- # idle
per_cell: 1
run: echo done
restart: on-failure
#$ apply
#$ await prints 'idle' capstan lrp show "$ID"

--- # container, needs an image
container:
  entrypoint: [sh, -c]
  args: ["trap 'echo stopped >/out/signal; exit' USR1; exec 3<&0; cat <&3 & wait"]
  user: root:staff
  dir: /www
  hostname: box
  init: true
  stdin: true
  stop_signal: SIGUSR1
  read_only: true
  tmpfs: ["/scratch:size=1m"]
  shm_mb: 8
  ulimits: {nofile: {soft: 500, hard: 600}}
  cap_drop: [ALL]
  cap_add: [CHOWN]
  no_new_privileges: true
volumes: [{host: /run/shared/$ID, path: /out}, {host: /run/shared/$ID, path: /in, read_only: true}]
#$ apply
#$ inside 'test "$(id -gn) $PWD $(hostname) $(ulimit -Sn) $(ulimit -Hn)" = "staff /www box 500 600"'
#$ inside 'touch /scratch/new; df /dev/shm | grep 8192; test "$(cat /proc/1/comm)" != sh'
#$ inside 'grep "^CapEff:.0*1$" /proc/self/status; grep "^NoNewPrivs:.1" /proc/self/status'
#$ for file in /new /in/new; do fails Read-only inside "touch $file"; done
#$ await inside 'pidof cat'
#$ capstan lrp kill "$ID" 0
#$ await grep stopped "$DIR/signal"

--- # member, needs an image
run: httpd -f -p 80 -h /www
network: {name: rows, names: [alias-$ID]}
stop: {after: 0s, within: 1s}
#$ apply
#$ await prints hello capstan exec site -- wget -qO- "http://alias-$ID/"
#$ prints hello inside 'wget -qO- http://site:8080/'

--- # networks, needs an image
run: httpd -f -p 80 -h /www
network: {name: own-$ID}
networks: [{name: rows, names: [further-$ID]}]
endpoint_mode: dnsrr
internal: true
extra_hosts: {printer: [10.0.0.77]}
dns: [10.0.0.1]
dns_search: [rows.test]
dns_options: ["ndots:1"]
stop: {after: 0s, within: 1s}
#$ apply
#$ await prints hello capstan exec site -- wget -qO- "http://further-$ID/"
#$ inside 'grep "10.0.0.77.*printer" /etc/hosts && grep rows.test /etc/resolv.conf && grep ndots:1 /etc/resolv.conf'
#$ fails wget inside 'wget -T 3 -qO- http://10.0.0.1:8000/'

--- # one-off, needs an image
run: sleep 600
like_docker: true
container: {tmpfs: [/home]}
one_off: {unmounted: [/home/app], compare: false, replace: {}}
stop: {after: 0s, within: 1s}
#$ apply
#$ prints '^1000$' capstan exec "$ID" -- stat -c %u /home/app
#$ fails 'beside compare' apply --set 'one_off.replace./a=/b'

--- # confined, needs an image
run: exec sleep 600
egress: ["10.0.0.1:8000"]
max_pids: 40
stop: {after: 0s, within: 1s}
#$ apply
#$ inside 'nc 10.0.0.1 8000 -e true && ! nc 10.0.0.1 5000 -e true'
#$ inside '! sh -c "for n in \$(seq 50); do sleep 1 & done; wait"'

--- # checks
run: mkdir -p site; cd site; echo fine >ready; exec $HTTPD $PORT
ports: [8080]
check_definition:
  log_source: CHECKS
  checks:
    - tcp_check: {port: 8080, connect_timeout_ms: 30000, interval_ms: 1000}
    - http_check: {port: 8080, path: /ready, request_timeout_ms: 30000, interval_ms: 1000}
stop: {after: 0s, within: 1s}
#$ apply
#$ inside 'rm site/ready'
#$ logs 'CHECKS.*404'

--- # docker, needs an image
run: echo start >>/kept/starts; until test -e /dev/shm/crash; do sleep 1; done; exit 1
ports: [80]
like_docker: true
image_volumes: [/kept]
max_restarts: 1
sysctls: {net.ipv4.tcp_keepalive_time: "777"}
cpu_millis: 500
pids_limit: 50
devices: {/dev/own: /dev/zero}
group_add: ["4321"]
stop: {after: 0s, within: 1s}
#$ apply
#$ inside 'test -z "${PORT:-}" && test -c /dev/own && id -G | grep 4321 && grep 777 /proc/sys/net/ipv4/tcp_keepalive_time'
#$ inside 'grep "processes *50 " /proc/self/limits'
#$ inside 'grep "^50000 " /sys/fs/cgroup/cpu.max' || logs 'cannot limit CPU'
#$ inside 'touch /dev/shm/crash' || true
#$ await inside 'test "$(grep -c start /kept/starts)" = 2'
#$ inside 'touch /dev/shm/crash' || true
#$ await prints 'does not restart' capstan lrp explain "$ID"
#$ capstan lrp restart "$ID"

--- # paths, needs an image
cell: $CELL
run: exec sleep 600
volumes: [{name: $ID, path: /www}]
files: [{path: /www/conf, text: mounted}]
secret_files: {key: rows/password}
paths:
  /www: {subpath: part, nocopy: true}
  /www/conf: {mount: ro}
  /www/empty: {directory: true}
  /large: {mount: ro, image: PUSHED}
  /etc/key: {secret: key, mode: "0400", uid: 70, gid: 71}
stop: {within: 1s}
#$ capstan volume create "$ID" --cell "$CELL"
#$ printf 'FROM scratch\nCOPY Dockerfile /files\n' >"$DIR/Dockerfile"
#$ buildah build --tag "$ID" "$DIR"
#$ sed -i "s|PUSHED|$(capstan image push --builder buildah "$ID")|" "$FILE"
#$ apply
#$ inside 'grep -x "FROM scratch" /large'
#$ inside 'test "$(echo $(ls /www) $(stat -c %a:%u:%g /etc/key))" = "conf empty 400:70:71"'
#$ fails Read-only inside 'touch /www/conf'

--- # diego
process_guid: $ID
domain: rows
rootfs: $ROOTFS
user: app
annotation: a note
privileged: false
log_guid: $ID
log_source: APP
metrics_guid: $ID
routes: {names: [route-$ID]}
env: [{name: OUTER, value: outer}]
secrets: {TOKEN: rows/password}
egress_rules:
  - {protocol: tcp, destinations: [10.0.0.1], ports: [8000], log: true}
  - {protocol: udp, destinations: [10.0.0.1], port_range: {start: 1, end: 2}}
  - {protocol: icmp, destinations: [10.0.0.1], icmp_info: {type: 8, code: 0}}
setup:
  serial:
    log_source: SETUP
    actions:
      - download:
          from: http://10.0.0.1:8000/$ID/app.tgz
          to: app
          artifact: the app
          cache_key: $ID
          checksum: sha256:CHECKSUM
          headers: {Authorization: "${TOKEN}"}
          user: app
          log_source: DOWNLOAD
      - try: {action: {timeout: {timeout: 1000000, action: {run: {path: sleep, args: ["600"]}}, log_source: TIMEOUT}}, log_source: TRY}
      - emit_progress:
          start_message: sending
          success_message: sent
          failure_message_prefix: not sent
          log_source: PROGRESS
          action: {upload: {from: app/word, to: "http://10.0.0.1:8000/$ID/uploaded", artifact: the word, user: app, log_source: UPLOAD}}
action:
  codependent:
    actions:
      - run:
          path: sh
          args: [-c, 'echo "$OUTER $INNER $(cat word) $(ulimit -n)"; touch ready; exec sleep 600']
          dir: app
          env: [{name: INNER, value: inner}]
          resource_limits: {nofile: 500}
          user: app
          log_source: RUN
monitor: {parallel: {actions: [{run: {path: test, args: [-e, app/ready]}}]}}
#$ echo downloaded >"$DIR/word"; tar -czf "$DIR/app.tgz" -C "$DIR" word
#$ sed -i "s/CHECKSUM/$(sha256sum <"$DIR/app.tgz" | cut -c-64)/" "$FILE"
#$ apply
#$ logs 'RUN.*outer inner downloaded 500'
#$ logs 'PROGRESS.*"sent'
#$ grep correct-horse "$DIR/app.tgz.head"
#$ cmp "$DIR"/{word,uploaded}
#$ for stored in 'a note' "route-$ID" icmp_info; do prints "$stored" capstan lrp show "$ID" -o yaml; done

--- # task
task_guid: $ID
run: echo "$(cat $TOPword) ${#PASSWORD} $CF_INSTANCE_IP" >$TOPresult; chmod 600 $TOPresult
files: [{path: $TOPword, text: done}]
secrets: {PASSWORD: rows/password}
result_file: $TOPresult
completion_callback_url: http://10.0.0.1:8000/$ID/callback
#$ capstan task create "$FILE"
#$ await prints "done 13 $ADDRESS" cat "$DIR/callback"
