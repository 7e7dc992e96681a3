# shellcheck shell=bash
# The stages of `run` for the fields of Diego's API.

# Creates the LRP $1, which runs the script $2, with the further fields $3. Prints the headers of the response.
desire() {
  local lrp
  lrp=$(jq --null-input --arg guid "$1" --arg script "$2" '{process_guid: $guid, domain: "diego", instances: 1,
    rootfs: "docker:///python#3.13-slim", action: {run: {path: "sh", args: ["-c", $script], user: "root"}}} * '"${3-{\}}")
  api /v1/desired_lrps --dump-header - --data "$lrp"
}

# Runs a task that downloads a file with the checksum $2:$3, and prints its end.
download() {
  api /v1/tasks --data "$(jq --null-input --arg guid "$1" --arg algorithm "$2" --arg value "$3" '{task_guid: $guid,
    domain: "diego", rootfs: "preloaded:host", action: {download: {from: "http://10.0.0.1:9100/app.tgz", to: "app", user: "root",
    checksum_algorithm: $algorithm, checksum_value: $value}}}')"
  await prints COMPLETED api "/v1/tasks/$1"
  api "/v1/tasks/$1" | jq --raw-output '"failed: \(.failed) \(.failure_reason)"'
}

check_checksums() {
  local algorithm sum
  tar --create --gzip --file app.tgz --directory "$HERE" peer.py
  setsid --fork python3 -m http.server 9100
  await get --output /dev/null http://10.0.0.1:9100/app.tgz
  for algorithm in md5 sha1 sha256; do
    sum=$("${algorithm}sum" <app.tgz | cut -d ' ' -f 1)
    prints '^failed: false' download "right-$algorithm" "$algorithm" "$sum"
    prints '^failed: true Downloading failed' download "wrong-$algorithm" "$algorithm" "$(tr 0-9a-f 1-9a-f0 <<<"$sum")"
    await prints "the archive has the checksum $algorithm:$sum, not" capstan task logs "wrong-$algorithm"
  done
}

# shellcheck disable=SC2016 # for the shells of the containers
enforce_diego_fields() {
  local rules='{egress_rules: [{protocol: "tcp", destinations: ["10.0.0.1"], ports: [9000], log: true}]}'
  local caller='while sleep 1; do for port in 9000 9001; do
    python3 -c "import socket; socket.create_connection((\"10.0.0.1\", $port))" 2>/dev/null && echo "reached $port"; done; done'
  prints '^X-Capstan-Not-Enforced: egress_rules' desire caller "$caller" "$rules"
  await prints 'reached 9001' capstan lrp logs caller
  prints 'egress_rules.*diego_fields' capstan lrp show caller
  prints 'diego_fields' capstan cluster doctor

  capstan settings set diego_fields enforce
  await prints 'denied a call to 10.0.0.1:9001, because no rule of egress_rules' capstan lrp logs caller
  prints 'egress: allowed a call to 10.0.0.1:9000' capstan lrp logs caller
  omits 'egress_rules' capstan lrp show caller

  omits Not-Enforced desire forks 'for n in $(seq 50); do sleep 600 & done; wait' '{max_pids: 10}'
  desire silent 'echo secret; touch /done; sleep 600' '{action: {run: {suppress_log_output: true}}}'
  desire hoarder 'head -c 30000000 /dev/zero >/big; sleep 600' '{disk_mb: 10}'
  local checks='{ports: [8080], check_definition: {checks: [{tcp_check: {port: 8080}}, {http_check: {port: 8080, path: $path}}]}}'
  desire checked 'exec python3 -m http.server -d / 8080' "${checks/\$path/\"/etc/\"}"
  desire redirects 'exec python3 -m http.server -d / 8080' "${checks/\$path/\"/etc\"}"
  prints '^X-Capstan-Not-Enforced: privileged, volume_mounts' desire mounts 'sleep 600' '{privileged: true, volume_mounts: [{driver: "nfs"}]}'

  await prints 'fork: Resource temporarily unavailable' capstan lrp logs forks
  await capstan exec silent -- test -e /done
  omits secret capstan lrp logs silent
  prints 'suppress_log_output.*a manifest cannot have it' eval 'capstan lrp show silent -o yaml | capstan lrp plan - || true'
  await prints 'disk_mb is 10' api /v1/actual_lrps/hoarder
  await prints '"RUNNING"' api /v1/actual_lrps/checked
  await prints 'GET /etc HTTP.* 301' capstan lrp logs redirects
  omits '"RUNNING"' api /v1/actual_lrps/redirects
  prints 'volume_mounts' capstan lrp show mounts
}
