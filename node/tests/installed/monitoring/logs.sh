# shellcheck shell=bash
# The stages of `run` for the forwarding of logs. Each start of the collector writes a file of its own.
: "${NUMBERED:=50000}" "${OUTAGE:=25}"

start_collector() {
  local file=received-$SECONDS.jsonl
  if [[ -n ${OTELCOL-} ]]; then
    cat >collector.yaml <<END
receivers: {otlp: {protocols: {http: {endpoint: '10.0.0.1:4318'}}}}
exporters: {file: {path: $file}}
service: {pipelines: {logs: {receivers: [otlp], exporters: [file]}}}
END
    "$OTELCOL" --config collector.yaml &>>collector.log 3>&- &
  else
    "${OTLP_PYTHON:?}" "$HERE/collector.py" 10.0.0.1 open-sesame >"$file" 2>>collector.log 3>&- &
  fi
  COLLECTOR=$!
}

stop_collector() {
  kill "$COLLECTOR"
  wait "$COLLECTOR" || true
}

# Prints the records whose requests have the string $1, each as its sorted attributes and its text.
received() {
  cat received-*.jsonl | grep -F -- "$1" | jq --raw-input --raw-output '
    def pairs: map("\(.key)=\(.value.stringValue)");
    fromjson? | .resourceLogs[] | (.resource.attributes | pairs) as $resource | .scopeLogs[].logRecords[]
    | "\($resource + (.attributes // [] | pairs) | sort | join(" ")) | \(.body.stringValue)"' | grep -F -- "$1"
}

is_access_logged() {
  api /cluster/v1/variables/forwarded &&
    prints 'capstan.log=access .*host.name=s1 .*"status":200' received /cluster/v1/variables/forwarded
}

start_forwarding() {
  fails 'no password and no query' capstan settings set log_collector http://ann:pw@10.0.0.1:4318
  on s1 sh -c 'mkdir -p /etc/systemd/system/capstan.service.d; printf "[Service]\nEnvironment=CAPSTAN_LOG_ACCESS=true\n" \
    >/etc/systemd/system/capstan.service.d/access.conf; systemctl daemon-reload; systemctl restart capstan'
  start_collector
  await capstan settings set log_collector http://10.0.0.1:4318
  capstan variable put forwarded yes
  if [[ -z ${OTELCOL-} ]]; then
    # The lines wait until the collector takes them.
    await fails 'cannot send: HTTP 401: put the right header into the secret' capstan cluster doctor
    echo 'Authorization: Bearer open-sesame' | capstan secret put capstan-log-headers
    fails 'setting log_collector' capstan secret rm capstan-log-headers
  fi
  await prints 'capstan.log=audit .*user.name=.*forwarded' received forwarded
  await is_access_logged
}

name_each_line() {
  await prints 'capstan.project=shop capstan.release=1 capstan.stack=shop host.name=w1 log.iostream=stdout service.instance.id=shop-web/0 service.name=web service.namespace=shop service.version=1 \| the password is \*\*\*' \
    received 'the password is'
  await prints 'capstan.source=node .*service.name=web ' received 'Creating container'
  await prints 'capstan.log=task .*capstan.release=1 .*service.name=migrate ' received 'has migrated'
  cat >steps.yaml <<'END'
steps:
  short: {run: 'printf "a short step with $PASSWORD"', secrets: {PASSWORD: shop/password}, where: {name: w1}}
  long: {run: 'seq -f "step line %g" 30000; echo the last of a long step >&2', where: {name: s3}}
END
  capstan run steps.yaml >/dev/null
  await prints 'capstan.log=step .*cicd.pipeline.run.id=.* cicd.pipeline.task.name=short .*host.name=w1 .*with \*\*\*$' received 'a short step'
  await prints 'host.name=s3 log.iostream=stderr' received 'the last of a long step'
  await prints '^30000$' eval "received 'step line' | sort -u | wc -l"
  not grep -q correct-horse received-*.jsonl
}

# Prints how many numbered lines have arrived, and how many of them differ.
count_numbered() {
  cat received-*.jsonl | jq --raw-input --raw-output 'fromjson? | .resourceLogs[]
    | (.resource.attributes[] | select(.key == "host.name").value.stringValue) as $node
    | .scopeLogs[].logRecords[].body.stringValue | select(startswith("numbered ")) | "\($node) \(.)"' >numbered.txt
  echo "$(wc -l <numbered.txt) $(sort -u numbered.txt | wc -l)"
}

has_counted() {
  (($(cat received-*.jsonl | grep -o '"counted"' | wc -l) >= 4))
}

miss_no_line() {
  local arrived different
  cat >count.yaml <<END
services:
  count:
    image: python:3.13-slim
    command: python3 /run/shared/programs.py count $NUMBERED $((NUMBERED / (OUTAGE + 20)))
    volumes: [/run/shared:/run/shared]
    stop_signal: KILL
    deploy: {mode: global}
END
  capstan compose --file count.yaml --project-name count up
  touch /run/shared/go
  await grep -q 'numbered 3000 ' received-*.jsonl
  signal s2 capstan KILL
  stop_collector
  signal w1 capstan KILL
  # This is the length of the fault.
  sleep "$OUTAGE"
  await fails 'the log collector gets no logs' capstan cluster doctor
  start_collector
  signal s3 capstan KILL
  await has_counted
  read -r arrived different <<<"$(count_numbered)"
  echo "$different of $((4 * NUMBERED)) lines have arrived, and $((arrived - different)) of them twice" >&3
  ((different == 4 * NUMBERED))
  await not prints 'log collector|logs were deleted' eval 'capstan cluster doctor || true'
  capstan compose --project-name count down
}

end_forwarding() {
  local machine
  capstan settings set log_collector off
  await prints capstan.log=audit received 'set log_collector to off'
  for machine in s1 s2 s3 w1; do
    await on "$machine" test ! -e /var/lib/capstan/forwarding
  done
  stop_collector
}
