# shellcheck shell=bash
# The stages of `run` for ingress and deployments.
SITE=guestbook.example.com
PROXIES=(10.0.0.{11,12,13})
# A renewal is due after two minutes, and then has one.
CERTIFICATE_SECONDS=180

# Reads the site $1 at the address $2. Further arguments go to curl.
visit() {
  get --cacert /run/shared/sites-ca.pem --resolve "$1:443:$2" "https://$1/" "${@:3}"
}

# Prints the serial number of the certificate of the site $1, if all proxies have the same valid one.
serial() {
  local proxy chain serials=()
  for proxy in "${PROXIES[@]}"; do
    chain=$(visit "$1" "$proxy" --output /dev/null --write-out '%{certs}') || return
    serials+=("$(openssl x509 -noout -serial <<<"$chain")") || return
    [[ ${serials[-1]} == "${serials[0]}" ]] || return
  done
  echo "${serials[0]}"
}

point_dns() {
  get --data "{\"host\": \"$1\"}" 10.0.0.1:8055/clear-a
  get --data "{\"host\": \"$1\", \"addresses\": [\"$2\"]}" 10.0.0.1:8055/add-a
}

go_online() {
  serve acme "$CERTIFICATE_SECONDS"
  point_dns "$SITE" 10.0.0.12
  # The machine that the guide loses.
  echo 'x-capstan: {cell: s2}' >>guestbook/compose.yaml
  capstan ingress enable --email ops@example.com --acme-directory https://10.0.0.1:14000/dir --acme-ca /run/shared/acme-ca.pem
  prints "https://$SITE" env --chdir=guestbook DB_PASSWORD=not-a-real-one capstan compose up
  await serial "$SITE"
  serial "$SITE" >first-serial
  prints "^https://$SITE/a$" get --resolve "$SITE:80:10.0.0.13" --output /dev/null --write-out '%{redirect_url}' "http://$SITE/a"
}

start_visitors() {
  python3 "$HERE/visitors.py" "$SITE" "${PROXIES[@]}" &>visits 3>&- &
  echo $! >visitors.pid
  await prints '^3$' grep --count opened visits
}

stop_visitors() {
  kill "$(<visitors.pid)"
  echo "$(grep -c ' page ' visits) requests, $(grep -c ' message ' visits) WebSocket messages, $(grep -c FAILED visits || true) failed" >&3
  not grep FAILED visits
}

# An LRP from the Receptor API, with one host whose DNS is wrong. The leader dies during the order for the other.
add_sites() {
  local leader held
  point_dns broken.example.com 10.0.0.14
  point_dns diego.example.com 10.0.0.1
  # Takes the challenge of Pebble, and does not respond.
  python3 -uc 'import signal, socket
server = socket.create_server(("10.0.0.1", 80))
print("listening")
caller, _ = server.accept()
print(caller.recv(100))
signal.pause()' &>challenge 3>&- &
  held=$!
  await grep listening challenge
  # shellcheck disable=SC2016 # for the shell of the instance
  api /v1/desired_lrps --data '{"process_guid": "diego", "domain": "diego", "rootfs": "preloaded:host", "instances": 1,
    "ports": [8080], "routes": {"cf-router": [{"hostnames": ["broken.example.com", "diego.example.com"], "port": 8080}]},
    "action": {"run": {"path": "sh", "args": ["-c", "exec python3 -m http.server -d /usr $CAPSTAN_PORT_8080"], "user": "nobody"}}}'
  await grep acme-challenge challenge
  leader=s$(api /cluster/v1/status | jq --exit-status .leader_id)
  point_dns diego.example.com 10.0.0.13
  signal "$leader" capstan KILL
  kill "$held"
  await serial diego.example.com
  prints share/ visit diego.example.com 10.0.0.11
  await capstan run --where "name=$leader" -- true
}

check_wrong_dns() {
  local orders
  prints broken.example.com echo "$(capstan cluster doctor 2>&1)"
  prints 'broken.example.com gets no new certificate' echo "$(capstan lrp show diego 2>&1)"
  # Pebble tries each challenge three times, at one URL. Let's Encrypt allows five failures an hour.
  orders=$(grep -oE 'broken.example.com:80/.well-known/acme-challenge/[-_[:alnum:]]+' "$INSTALLED_CLUSTER/serve-acme/pebble.log" | sort -u | wc -l)
  echo "$orders orders for the host with wrong DNS" >&3
  ((orders >= 2 && orders <= 5))
}

restart_nodes() {
  local machine
  for machine in s1 s2 s3 w1; do
    on "$machine" systemctl restart capstan
    await capstan run --where "name=$machine" -- true
  done
}

drain_nodes() {
  (cd "$CHECKOUT" && restart_as_in_the_manual)
}

lose_majority() {
  signal s1 capstan STOP
  signal s3 capstan STOP
  # Longer than it takes to lose a node.
  sleep 20
  signal s1 capstan CONT
  signal s3 capstan CONT
  await capstan run -- true
}

is_renewed() {
  local now
  now=$(serial "$SITE") && [[ $now != "$(<first-serial)" ]]
}

await_renewal() {
  await is_renewed
  # These are still the first WebSockets. Only a drain or a deployment closes them, with their instances.
  prints '^3$' grep --count opened visits
}

push_commit() {
  local body id proxy
  (($(wc -l <guestbook/deploy.yaml) <= 25))
  cp guestbook/deploy.yaml specs/
  echo correct-horse | capstan secret put guestbook/hook
  capstan spec push --yes specs
  cp -r guestbook /run/shared/
  sed --in-place 's/<h1>Guestbook/<h1>Second edition/' /run/shared/guestbook/app.py
  commit_all /run/shared/guestbook
  setsid --fork python3 -m http.server --bind 10.0.0.1 --directory /run/shared/guestbook 8000 &>/dev/null 3>&-
  await get http://10.0.0.1:8000/.git/HEAD
  body=$(jq -n --arg after "$(cut -f1 /run/shared/guestbook/.git/info/refs)" \
    '{ref: "refs/heads/main", $after, repository: {clone_url: "http://10.0.0.1:8000/.git"}}')
  id=$(get --insecure -H 'Authorization: Bearer correct-horse' -d "$body" https://10.0.0.13:8641/cluster/v1/hooks/deploy/push | jq -er .id)
  capstan request wait "$id" || { capstan request log "$id" && false; }
  prints 'Ran 1 test' capstan request log "$id"
  for proxy in "${PROXIES[@]}" "${PROXIES[@]}"; do
    prints 'Second edition' visit "$SITE" "$proxy"
  done
}
