# shellcheck shell=bash
# Names, addresses, and who reaches whom.
chmod 755 who call
compose up -d --wait
await inside app 'call db && call proxy && call network-pool-1 && call network-pool-2'
await inside proxy 'call app && call network-pool-1 && call network-pool-2'
await inside proxy 'nslookup -timeout=60 -type=a pool. | grep -c ^Name: | grep -x 2'
await inside db 'call app'
await curl --fail http://192.0.2.1:8080/
db=$(inside db 'hostname -i')

probes app <<'END'
service         call db
alias           call db-alias
container-name  call db-container
hostname        call db-host
link            call linked
upper-case      call DB
with-network    call db.network_back
itself          call app; call app-host; call localhost
replica-names   { call network-pool-1; call network-pool-2; } | sort -u | wc -l
closed-port     nc db 81 2>&1 | grep -o 'Connection refused'
interfaces      ip -o -4 addr | grep -vc ' lo '
ping            ping -c 1 -W 60 db >/dev/null && echo responds
END
probe address inside app "call $db"
probe name-is-address inside app "nslookup -timeout=60 -type=a db. | grep -cwF $db"
probe reverse inside app "nslookup -timeout=60 $db | grep -q 'name = ' && echo resolves"

probes proxy <<'END'
own-address     ip -o -4 addr | grep -wF "$(hostname -i)" | cut -d ' ' -f 2
raw-ping        ping -c 1 -W 60 app >/dev/null && echo responds
caller          test "$(call app caller)" = "$(hostname -i)" && echo own address
replicas        nslookup -timeout=60 -type=a pool. | grep -c '^Name:'
other-network   nslookup -type=a db. | grep -c '^Name:'
extra-hosts     grep -w legacy /etc/hosts
nameserver      awk '/^nameserver/ { print $2 == "127.0.0.11" ? $2 : "another"; exit }' /etc/resolv.conf
END

# A firewall may drop these calls without a response.
probe separated outcome inside proxy "nc -w 2 $db 80"
probe internal outcome inside db 'nc -w 2 192.0.2.1 8080'
probe published curl --silent http://127.0.0.1:8080/
probe resolver inside pool "grep -oE 'example.test|attempts:5' /etc/resolv.conf | sort"
probe through-host inside pool 'wget -q -O - http://192.0.2.1:8080/'
