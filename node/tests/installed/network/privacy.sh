# shellcheck shell=bash
# The stages of `run` for encryption and reach. The proxy runs on s1, the callers on s2, and their target on w1.
PEER=(python3 /run/shared/peer.py)
MACHINES=(10.0.0.1{1..4})
MANUAL=$HERE/../../../../docs/guides/private-network.md

# Prints its arguments, unless the release under test lacks them.
new() {
  [[ -n ${IS_OLD-} ]] || printf '%s ' "$@"
}

enable_ingress() {
  # shellcheck disable=SC2046 # these are several words
  capstan ingress enable --email ops@example.com --where name=s1 $(new --close-plain-ports --tcp-port 7000-7001)
}

# Prints a service that runs on the cell $1, with the further keys $2 and those of x-capstan $3.
service() {
  echo "{image: 'python:3.13-slim', volumes: ['/run/shared:/run/shared'], stop_signal: KILL,
    command: '${PEER[*]} serve 8000 8001 8002 8003', x-capstan: {cell: $1, ${3-}}, ${2-}}"
}

# Runs the stack $1 with the services $2.
up() {
  echo "services: {$2}" >"$1.yaml"
  capstan compose --file "$1.yaml" --project-name "$1" up "${@:3}"
}

start_stacks() {
  local machine routes
  cp "$HERE/peer.py" /run/shared/
  sysctl net.ipv4.ping_group_range='0 2147483647'
  for machine in s1 s2 s3 w1; do
    ip netns exec "$machine" sysctl net.ipv4.ping_group_range='0 2147483647'
  done
  setsid --fork "${PEER[@]}" serve 9000 9001
  setsid --fork ip netns exec s3 "${PEER[@]}" serve 9000
  enable_ingress
  capstan project create shop --host shop.internal --yes
  capstan project create mall --yes
  if [[ -z ${IS_OLD-} ]]; then
    capstan project set shop --tcp-ports 7000
    capstan settings set mapped_ports closed
  fi
  routes="hosts: [shop.internal], port: 8000, $(new "tcp: ['7000:8001']")"
  up shop "web: $(service cell-4 "ports: ['8002', '18003:8003', '18003:8003/udp']" "$routes"), till: $(service cell-2)" &
  up shop-tools "job: $(service cell-2)" &
  up mall "web: $(service cell-2), vpn: $(service cell-2 'cap_add: [NET_ADMIN, NET_RAW]'),
    vault: $(service cell-2 '' "$(new 'egress: []')")"
  wait -n && wait -n
  await prints '200' curl --silent --insecure --connect-to ::10.0.0.11:443 --write-out '%{http_code}' https://shop.internal/
}

# Prints HOST:PORT of the port $1 of shop-web.
mapped() {
  api /v1/actual_lrps/shop-web | jq --exit-status --raw-output ".[0] | .address + \":\" + (.ports[] | select(.container_port == $1).host_port | tostring)"
}

# Runs peer.py as the caller $1: an LRP, a machine, or `outside`.
peer() {
  case $1 in
    outside) "${PEER[@]}" "${@:2}" ;;
    s[1-3] | w1) ip netns exec "$1" "${PEER[@]}" "${@:2}" ;;
    *) capstan exec "$1" -- "${PEER[@]}" "${@:2}" ;;
  esac
}

mark() {
  echo "marked-$1-end"
}

send_marks() {
  mark members-by-tcp | peer shop-till tcp web:8000
  mark members-by-udp | peer shop-till udp web:8000
  prints "$(mark site)" get --insecure --connect-to ::10.0.0.11:443 "https://shop.internal/$(mark site)"
  [[ -n ${IS_OLD-} ]] || mark tcp-route | peer outside tcp 10.0.0.11:7000
  prints "$(mark exec)" eval "mark exec | capstan exec shop-web -- tee /proc/1/fd/1"
  await prints "$(mark exec)" capstan lrp logs shop-web
  cat >steps.yaml <<END
image: python:3.13-slim
steps:
  make:
    where: {name: w1}
    run: echo $(mark step-output); echo $(mark artifact) >made
    artifacts: [made]
  use:
    where: {name: s3}
    network: shop
    inputs: [make]
    run: |
      grep -r $(mark artifact) made
      python3 -c 'import urllib.request as web; print(web.urlopen("http://web:8000/$(mark from-step)").read())'
END
  prints "$(mark from-step)" capstan run steps.yaml

  capstan lrp apply - <<'END'
name: host
cell: cell-4
ports: [8080]
run: [perl, -MIO::Socket, -e, '$s = IO::Socket::INET->new(LocalPort => $ENV{PORT}, Listen => 9); print $c scalar <$c> while $c = $s->accept']
update: {healthy_for: 1s}
END
  mark host-process | peer s2 tcp "$(endpoint host)"
  mark fixed-port | peer shop-till tcp 10.0.0.14:18003
  mark mapped-port | peer shop-till tcp "$(mapped 8002)"
}

eavesdrop() {
  "${PEER[@]}" capture "${MACHINES[@]}" >seen 2>capture.log &
  local capture=$!
  await grep listening capture.log
  send_marks
  # That mark was the last one.
  await grep mapped-port seen
  kill "$capture"
  sort --unique seen | diff - <(printf '%s\n' fixed-port host-process mapped-port)
  capstan cluster network >listed
  cat listed
  prints '^host host_network,host mapped_port 8080,shop-web fixed_port [^ ]*,shop-web mapped_port 8002$' \
    eval "capstan cluster network -o json | jq --raw-output '[.exposures[] | select(.process_guid != \"capstan-ingress\")
      | [.process_guid, .kind, (.ports // [] | join(\"+\") | select(. != \"\"))] | join(\" \")] | sort | join(\",\")'"
}

# Prints the row of the table for the target $1 at the address $2, with the protocols that follow.
row() {
  local caller
  for caller in shop-till shop-tools-job mall-web mall-vpn mall-vault s2 outside; do
    peer "$caller" reach "${@:2}" </dev/null >"cell-$caller" &
  done
  wait
  echo "| $1 | $(cat cell-{shop-till,shop-tools-job,mall-web,mall-vpn,mall-vault,s2,outside} | sed 's/$/ |/' | paste --serial --delimiters ' ')"
}

address_of() {
  capstan exec "$1" -- hostname -i </dev/null
}

# Runs a command of this machine in the network of the LRP $1, with all that NET_ADMIN allows.
in_network_of() {
  local wanted file
  wanted=$(capstan exec "$1" -- readlink /proc/self/ns/net </dev/null)
  for file in /proc/[0-9]*/ns/net; do
    [[ $(readlink "$file") != "$wanted" ]] || break
  done
  nsenter --net="$file" "${@:2}"
}

check_reach() {
  local web
  web=$(address_of shop-web)
  in_network_of mall-vpn nft flush ruleset
  in_network_of mall-vpn ip route replace "$web" via 172.17.0.2 dev eth0 onlink
  {
    row "a container's own address" "$web:8000" TCP UDP ping
    row 'its mapped port that has a route' "$(mapped 8000)" TCP
    row "its mapped port from \`ports\`" "$(mapped 8002)" TCP
    row 'its fixed port' 10.0.0.14:18003 TCP UDP
    row 'its route on the ingress' 10.0.0.11:7000 TCP
    row 'a program on a node' 10.0.0.13:9000 TCP UDP ping
    row 'a host outside' 10.0.0.1:9000 TCP UDP ping
  } >reach
  cat reach
  grep --after-context 8 '^| target | same stack' "$MANUAL" | tail -n 7 | diff - reach
  check_forged_calls "$web"
}

# With NET_RAW a container can write any source, even that of a member. The target counts each SYN that arrives.
check_forged_calls() {
  in_network_of shop-web nft 'add table ip test; add chain ip test input { type filter hook input priority 0; }
    add rule ip test input tcp dport 7777 tcp flags syn counter'
  peer mall-vpn forge "$1:7777" "$(address_of shop-till)" "$(address_of mall-vpn)" 10.0.0.12 </dev/null
  reaches shop-till no "$1:7777" TCP
  prints 'counter packets 1 ' in_network_of shop-web nft list table ip test
}
