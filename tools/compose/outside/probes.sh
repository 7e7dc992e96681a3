# shellcheck shell=bash
# What a container sees of a host beyond its machine, which is at 198.51.100.2.
ip netns add outside
ip link add name far type veth peer name near netns outside
printf '%s\n' 'addr add 198.51.100.1/24 dev far' 'link set far up' | ip -batch -
printf '%s\n' 'addr add 198.51.100.2/24 dev near' 'link set near up' | ip -netns outside -batch -
sysctl net.ipv4.ping_group_range='0 2147483647'
setsid --fork ip netns exec outside python3 calls.py serve
compose up -d --wait
await inside box 'nc 198.51.100.2 7000 </dev/null'

network=$(inside box 'readlink /proc/self/ns/net')
for file in /proc/[0-9]*/ns/net; do
  [[ $(readlink "$file") != "$network" ]] || break
done

# The image has too few programs.
in_network() {
  nsenter --net="$file" "$@"
}

for call in closed-port no-route no-host source half-close reset datagrams closed-udp-port keep-alive; do
  probe "$call" in_network python3 calls.py "$call"
done
probes box <<'END'
ping            ping -c 1 -W 60 198.51.100.2 >/dev/null && echo responds
large-ping      ping -c 1 -W 60 -s 4000 198.51.100.2 >/dev/null && echo responds
lookup          nslookup -type=a far.example.test. | grep -o 203.0.113.9
direct-lookup   nslookup -type=a far.example.test. 198.51.100.2 | grep -o 203.0.113.9
END

in_network nft flush ruleset
probe own-firewall in_network python3 calls.py half-close
