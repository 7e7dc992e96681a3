# shellcheck shell=bash
# The stages of `run` for the options of the ingress, with real HAProxy, gRPC and Gitea. The visitor is 10.0.0.1, and
# the load balancer runs on the worker.
BALANCER=10.0.0.14

enable_edge() {
  capstan ingress enable --email ops@example.com --acme-directory https://10.0.0.1:14000/dir --acme-ca /run/shared/acme-ca.pem \
    --where name=s1 --trusted-proxy "$BALANCER" --proxy-protocol --access-log --metrics 9180 \
    --hooks-host hooks.example.com --ui-host ui.example.com "$@"
}

# Prints the response to the URL $2, with its status and its redirect. The request goes to the address and port $1.
ask() {
  curl --silent --insecure --max-time 10 --connect-to "::$1" --write-out 'status %{http_code} %{redirect_url}\n' "${@:2}"
}

start_edge() {
  serve acme
  enable_edge
  capstan lrp apply - <<END
name: shop
image: python:3.13-slim
instances: 2
where: {kind: server}
run: [python3, -c, $(jq --raw-input --slurp <"$HERE/site.py")]
env: {ONLY_HOST: shop.internal}
ports: [8000]
health: {http: /up}
health_host: shop.internal
update: {healthy_for: 1s}
routes:
  hosts:
    - shop.internal
    - {host: www.shop.internal, redirect: shop.internal}
    - {host: shop.internal/office, allow: [10.0.0.1]}
    - {host: shop.internal/vault, allow: [192.0.2.0/24, $BALANCER]}
    - shop.internal/vault/deep
END
  await prints 'status 200' ask 10.0.0.11:443 https://shop.internal/
}

redirect_and_restrict() {
  local path
  await prints 'status 301 https://shop.internal/a\?b=c$' ask 10.0.0.11:443 'https://www.shop.internal/a?b=c'
  prints 'status 200' ask 10.0.0.11:443 https://shop.internal/office
  for path in vault vault/deep /vault %76ault office/../vault; do
    prints 'status 403' ask 10.0.0.11:443 "https://shop.internal/$path" --path-as-is -H 'X-Forwarded-For: 192.0.2.1'
  done
  prints 'status 400' ask 10.0.0.11:443 https://shop.internal/vault%2Fdeep
  # This caller is not trusted.
  not prints '^Forwarded' ask 10.0.0.11:443 https://shop.internal/ -H 'Forwarded: for=192.0.2.1'
  prints '^X-Forwarded-For: 10.0.0.1$' ask 10.0.0.11:443 https://shop.internal/ -H 'X-Forwarded-For: 192.0.2.1'
  prints '^X-Forwarded-For: 10.0.0.1$' eval "printf 'PROXY TCP4 192.0.2.1 10.0.0.11 1 443\r\n' | after_header"
  prints 'status 301 https://shop.internal/$' ask 10.0.0.11:80 http://shop.internal/ -H 'X-Forwarded-Proto: https'
}

# Sends standard input, and then a request over TLS.
after_header() {
  python3 -c 'import socket, ssl, sys
plain = socket.create_connection(("10.0.0.11", 443))
plain.sendall(sys.stdin.buffer.read())
stream = ssl._create_unverified_context().wrap_socket(plain, server_hostname="shop.internal")
stream.sendall(b"GET / HTTP/1.0\r\nHost: shop.internal\r\n\r\n")
print(stream.makefile().read())'
}

balance_in_front() {
  local port
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=balancer -keyout - >balancer.pem
  capstan lrp apply - <<END
name: balancer
image: haproxy:3.0
where: {name: w1}
publish: ["1443:1443", "2443:2443", "3443:3443"]
update: {healthy_for: 1s}
files:
  - {path: /balancer.pem, base64: $(base64 --wrap=0 balancer.pem)}
  - path: /usr/local/etc/haproxy/haproxy.cfg
    text: |
      defaults
        mode http
        timeout connect 5s
        timeout client 30s
        timeout server 30s
        option httpchk GET /.capstan/health
      listen passes-tls
        mode tcp
        bind :1443
        server s1 10.0.0.11:443 send-proxy-v2 check port 80
      listen ends-tls
        bind :2443 ssl crt /balancer.pem
        option forwardfor
        http-request set-header X-Forwarded-Proto https
        server s1 10.0.0.11:80 check
      listen ends-tls-without-headers
        bind :3443 ssl crt /balancer.pem
        server s1 10.0.0.11:80 send-proxy check
END
  for port in 1443 2443; do
    await prints '^X-Forwarded-For: 10.0.0.1\b' ask "$BALANCER:$port" https://shop.internal/
    check_balancer "$port"
  done
  not prints 'is DOWN' capstan lrp logs balancer
}

# The lists apply to the visitor, and not to the balancer or to what the visitor claims.
check_balancer() {
  prints '^X-Forwarded-Proto: https$' ask "$BALANCER:$1" https://shop.internal/
  prints 'status 200' ask "$BALANCER:$1" https://shop.internal/office
  prints 'status 403' ask "$BALANCER:$1" https://shop.internal/vault/deep -H 'X-Forwarded-For: 192.0.2.1'
  prints 'status 301 https://shop.internal/$' ask "$BALANCER:$1" https://www.shop.internal/
}

end_tls_in_front() {
  enable_edge --tls-offload
  await prints '^X-Forwarded-For: 10.0.0.1$' ask "$BALANCER:3443" https://shop.internal/
  check_balancer 3443
}

# grpcurl asks for the schema in a stream, and then makes the call.
call_grpc() {
  cp "$(command -v weed)" /run/shared/
  # shellcheck disable=SC2016 # for the shell of the instance
  capstan lrp apply - <<<'{name: grpc, ports: [9333, 19333], update: {healthy_for: 1s},
    run: "exec /run/shared/weed master -mdir=. -ip=$CF_INSTANCE_IP -ip.bind=0.0.0.0 -telemetry=false -peers=none
      -port=$CAPSTAN_PORT_9333 -port.grpc=$CAPSTAN_PORT_19333",
    routes: {hosts: [{host: grpc.example.com, port: 19333, protocol: http2}]}}'
  await prints startTimeNs grpcurl -cacert /run/shared/sites-ca.pem -authority grpc.example.com 10.0.0.11:443 master_pb.Seaweed/Ping
}

forge() {
  get --user dev:not-a-real-one -H 'Content-Type: application/json' --data "$2" "http://10.0.0.1:3000/api/v1/$1"
}

# Gitea trusts only the CA of Pebble.
receive_webhook() {
  local gitea=(gitea --work-path "$WORK/gitea" --config "$WORK/gitea/app.ini")
  mkdir gitea
  cat >gitea/app.ini <<END
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 10.0.0.1
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[webhook]
ALLOWED_HOST_LIST = private
[cron.update_checker]
ENABLED = false
END
  "${gitea[@]}" migrate
  "${gitea[@]}" admin user create --username dev --password not-a-real-one --email dev@example.com --must-change-password=false
  echo '10.0.0.11 hooks.example.com' >hosts
  SSL_CERT_FILE=/run/shared/sites-ca.pem SSL_CERT_DIR=/nonexistent setsid --fork unshare --mount \
    sh -c 'mount --bind hosts /etc/hosts && exec "$@"' sh "${gitea[@]}" web &>gitea.log 3>&-

  mkdir team-specs
  # shellcheck disable=SC2016 # for Capstan
  echo '{args: {ref: none}, triggers: {push: {webhook: team/hook, args: {ref: "${{ body.ref }}"}}},
    steps: {show: {image: busybox, run: echo "pushed $ref"}}}' >team-specs/build.yaml
  capstan project create team
  echo correct-horse | capstan secret put team/hook
  capstan spec push --yes --project team team-specs
  await visit hooks.example.com 10.0.0.11 --no-fail
  await forge user/repos '{"name": "shop", "auto_init": true}'
  forge repos/dev/shop/hooks '{"type": "gitea", "active": true, "events": ["push"], "config": {"content_type": "json",
    "secret": "correct-horse", "url": "https://hooks.example.com/cluster/v1/hooks/team-build/push"}}'
  forge repos/dev/shop/contents/NEWS '{"content": "aGk="}'
  await prints 'pushed refs/heads/main' last_log
  prints 'status 401' ask 10.0.0.11:443 https://hooks.example.com/cluster/v1/hooks/team-build/push --data '{}'
  prints 'status 404' ask 10.0.0.11:443 https://hooks.example.com/cluster/v1/status
  prints 'status 404' ask 10.0.0.11:443 https://hooks.example.com/cluster/v1/hooks/../auth/sessions --path-as-is --data '{}'
}

last_log() {
  capstan request log "$(capstan request ls -o json | jq --exit-status --raw-output 'first(.. | .id? // empty)')"
}

open_ui() {
  local token
  token=$(on s1 cat /var/lib/capstan/admin-token)
  await visit ui.example.com 10.0.0.11 --no-fail
  prints 'status 401' ask 10.0.0.11:443 https://ui.example.com/cluster/v1/status
  prints 'status 200' ask 10.0.0.11:443 https://ui.example.com/ui/processes -H "Authorization: Bearer $token"
  prints 'status 20' ask 10.0.0.11:443 https://ui.example.com/cluster/v1/variables/a -X PUT --data b \
    -H "Authorization: Bearer $token" -H 'Origin: https://ui.example.com'
  fails 'serves the web UI' capstan lrp apply - <<<'{name: thief, run: x, ports: [1], routes: {hosts: [ui.example.com/a]}}'
}

# Passive checks count a status of 500, and must not take the site down for it.
survive_broken_pages() {
  prints '^20$' eval "ask 10.0.0.11:443 'https://shop.internal/broken?[1-20]' | grep -c 'status 500'"
  prints '^20$' eval "ask 10.0.0.11:443 'https://shop.internal/?[1-20]' | grep -c 'status 200'"
}

observe_proxies() {
  await prints '"GET /broken\?20 HTTP/2.0" 500 .* [0-9]+ms' capstan lrp logs capstan-ingress --all
  not prints ' /ready |cluster/v1/ingress\?.* 200 ' capstan lrp logs capstan-ingress --all
  prints 'traefik_service_requests_total\{code="500".*shop.internal' on s1 curl --silent 127.0.0.1:9180/metrics
  # On all addresses, the proxy has only its two ports.
  prints '^\*:443 \*:80 $' eval "on s1 ss -Hltnp | awk '/traefik/ && \$4 !~ /^127/ { print \$4 }' | sort | tr '\n' ' '"
  not prints 'certificate|proxies' echo "$(capstan cluster doctor 2>&1)"
}

# Until a killed proxy serves again, a connection is refused or waits.
restart_proxy() {
  local killed deadline=$((SECONDS + 120))
  killed=$(on s1 pgrep --exact traefik)
  on s1 pkill --signal KILL --exact traefik
  until ask 10.0.0.11:80 http://shop.internal/ --output /dev/null | tee --append seen | grep 'status 200'; do
    ((SECONDS < deadline))
  done
  [[ $(on s1 pgrep --exact traefik) != "$killed" ]]
  not grep --invert-match --extended-regexp 'status (000|200)' seen
}

# The launcher finds out if the peer of a container has died.
probe_peers() {
  capstan lrp apply - <<<'{name: caller, image: busybox, where: {name: w1}, run: sleep 600 | nc 10.0.0.11 80, update: {healthy_for: 1s}}'
  await prints 'capstan-init.*keepalive' on w1 ss --tcp --processes --options dst 10.0.0.11:80
}
