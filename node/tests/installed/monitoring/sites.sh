# shellcheck shell=bash
# The stages of `run` for a site, its metrics and the page of its stack.
MONITORING=$HERE/../../../../deploy/monitoring

visit() {
  curl --silent --insecure --max-time 5 --output /dev/null --write-out '%{http_code}\n' \
    --resolve shop.internal:443:10.0.0.11 "https://shop.internal${1-/}"
}

# Prints the page of the stack as text, from the server with the address 10.0.0.$1.
page() {
  get --insecure --header "Authorization: Bearer $(on s1 cat /var/lib/capstan/admin-token)" \
    "https://10.0.0.$1:8641/ui/compose/shop${2-}" | sed 's/<[^>]*>/ /g' | tr -s ' '
}

# Prints the values of a query of Prometheus.
query() {
  get --get --data-urlencode "query=$1" http://127.0.0.1:9090/api/v1/query | jq --raw-output '.data.result[].value[1]'
}

start_shop() {
  capstan ingress enable --email ops@example.com --where name=s1 --tcp-port 7000 --metrics 9180
  capstan project create shop --host shop.internal --yes
  printf correct-horse | capstan secret put shop/password
  cat >shop.yaml <<'END'
services:
  migrate: {image: busybox, command: echo has migrated}
  db: {image: busybox, command: sleep 100000, stop_signal: KILL, volumes: [data:/data], x-capstan: {cell: w1}}
  web:
    image: python:3.13-slim
    command: python3 /run/shared/programs.py serve
    volumes: [/run/shared:/run/shared]
    stop_signal: KILL
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-capstan: {cell: w1, hosts: [shop.internal], port: 8000}
    secrets: [password]
volumes: {data: {}}
secrets: {password: {environment: PASSWORD}}
END
  PASSWORD=correct-horse capstan compose --file shop.yaml --project-name shop up
  await prints 200 visit
}

start_prometheus() {
  capstan cluster ca >ca.pem
  capstan token create --name prometheus --role metrics -o json | jq --join-output .token >./token
  cp "$MONITORING/alerts.yaml" .
  {
    echo 'global: {scrape_interval: 5s, evaluation_interval: 5s}'
    sed -n '/^rule_files:/,/^```/p' "$HERE/../../../../docs/operations/monitoring.md" | grep -v '```'
  } >prometheus.yaml
  prometheus --config.file prometheus.yaml --web.listen-address 127.0.0.1:9090 &>prometheus.log 3>&- &
}

# Each command either has its effect, or fails.
set_two_options_at_once() {
  local first second
  capstan ingress set --tcp-port 7000-7001 &>first.log &
  first=$!
  capstan ingress set --trusted-proxy 10.0.0.99 &>second.log &
  second=$!
  wait "$first" || prints 'another command' cat first.log
  wait "$second" || prints 'another command' cat second.log
  not grep -q 'another command' first.log || capstan ingress set --tcp-port 7000-7001
  not grep -q 'another command' second.log || capstan ingress set --trusted-proxy 10.0.0.99
  prints '7001.*10.0.0.99|10.0.0.99.*7001' api /cluster/v1/ingress/config
  prints TCP7001 capstan lrp show capstan-ingress -o yaml
  capstan ingress set --tcp-port 7000 --unset trusted-proxy
}

measure_sites() {
  local expression slow_from
  start_prometheus
  # One option changes, and the others stay.
  capstan ingress set --access-log
  capstan lrp show capstan-ingress -o yaml >proxy.yaml
  capstan ingress set
  capstan lrp show capstan-ingress -o yaml | diff proxy.yaml -
  set_two_options_at_once
  fails 'needs --trusted-proxy' capstan ingress set --proxy-protocol
  prints '"tcp_ports":\[7000\]' api /cluster/v1/ingress/config
  prints traefik_config_reloads_total ip netns exec s1 curl --silent http://127.0.0.1:9180/metrics
  capstan ingress set --unset metrics
  omits 9180 capstan lrp show capstan-ingress -o yaml
  prints '^1 of 1 proxies' capstan ingress ls
  await prints '^3$' query 'count(capstan_site_requests_total{site="shop.internal"})'
  for _ in {1..7}; do prints 500 visit /error; done
  await prints '^7$' query 'min(capstan_site_errors_total{site="shop.internal"})'
  await prints 'capstan.lrp.name=capstan-ingress .*GET /error.* 500 ' received 'GET /error'

  slow_from=$(date --utc +%FT%TZ)
  touch /run/shared/slow
  for _ in {1..4}; do prints 200 visit; done
  rm /run/shared/slow
  await prints '^4$' query 'min(capstan_site_request_seconds_count - ignoring(le) capstan_site_request_seconds_bucket{le="1.2"})'
  omits 'no index' capstan compose --project-name shop logs web --until "$slow_from"
  prints 'no index' capstan compose --project-name shop logs web --since "$slow_from" --until "$(date --utc +%FT%T.%NZ)"
  prints '^1$' query 'min(capstan_service_instances_ready{stack="shop", service="web"})'
  prints '^1$' query 'min(capstan_service_memory_bytes{lrp="shop-web"} > bool 1e6) * min(capstan_service_cpu_seconds_total{lrp="shop-web"} > bool 0)'

  touch /run/shared/crash
  await prints 'shop.internal is down .*has no healthy instance.*crashed' page 11
  await prints '^1$' query 'count(ALERTS{alertname="CapstanServiceDown", service="web"})'
  await prints '^1$' query 'min(capstan_service_restarts_total{lrp="shop-web"} > bool 0)'
  rm /run/shared/crash
  capstan compose --project-name shop restart web
  await prints 200 visit

  while read -r expression; do
    query "$expression" >/dev/null
  done < <(jq --raw-output '.panels[].targets[]?.expr | gsub("\\$__rate_interval"; "5m")' "$MONITORING/dashboard.json")
  prints '^0$' query 'sum(prometheus_rule_evaluation_failures_total) or vector(0)'

  # The history outlasts the restart of every server.
  for machine in s1 s2 s3; do on "$machine" systemctl restart capstan; done
  await prints 'Latency, 95th percentile peak [12]\.[0-9] s' page 12
  prints 'errors shop.internal: [0-9]+ of [0-9]+ requests failed' page 12
  prints 'down web: .*crashed' page 12
  await prints 'no index on orders.customer' page 13 "?at=$slow_from"
}
