# shellcheck shell=bash
# The stages of `run` for TCP routes, and for rules in their short form.

reaches() {
  prints "^$2\$" peer "$1" reach "${@:3}" </dev/null
}

route_tcp() {
  local taker
  taker="db: $(service cell-3 '' "tcp: ['7000:8000']")"
  fails 'project mall has no right to the TCP port 7000' up mall-db "$taker"
  fails 'belongs to the LRP shop-web' up shop-db "$taker"
  fails 'belongs to project shop' up bank "$taker"
  fails 'shop-web would lose its route on the TCP port 7000' capstan project set shop --tcp-ports 7001
  fails 'warning: LRP shop-web loses its route' capstan project create shop-web </dev/null
  fails 'bank.yaml:.*PORT or INGRESS_PORT:CONTAINER_PORT' up bank "db: $(service cell-3 '' 'tcp: [db]')"

  up bank "db: $(service cell-3 '' "tcp: ['7001:8000']")"
  await reaches outside TCP 10.0.0.11:7001 TCP
  prints '7001' capstan ingress ls
  up bank "db: $(service cell-3)"
  await reaches outside no 10.0.0.11:7001 TCP
  # A client that waits for its server learns at once that there is none.
  timeout 20 cat </dev/tcp/10.0.0.11/7001
  capstan compose --project-name bank rollback --yes
  await reaches outside TCP 10.0.0.11:7001 TCP
  capstan compose --project-name bank down
}

limit_calls() {
  fails 'bank.yaml:.*10.0.0.0/33' up bank "db: $(service cell-3 '' 'egress: [10.0.0.0/33]')"
  up bank "db: $(service cell-4 '' "egress: ['10.0.0.1:9000']"), till: $(service cell-2)"
  reaches bank-db TCP 10.0.0.1:9000 TCP UDP ping
  reaches bank-db no 10.0.0.1:9001 TCP
  reaches bank-db 'TCP, UDP, ping' till:8000 TCP UDP ping
  await prints 'egress: denied a call to 10.0.0.1:9001, because no rule of egress allows it' capstan lrp logs bank-db
  capstan compose --project-name bank down

  # The last rule of this list was commented out.
  capstan lrp apply - <<END
name: bare
image: python:3.13-slim
run: [sleep, 1d]
volumes: [{host: /run/shared, path: /run/shared}]
update: {healthy_for: 1s}
egress:
END
  reaches bare no 10.0.0.1:9000 TCP
}

keep_ceiling() {
  capstan project set mall --egress 10.0.0.1:9001
  await reaches mall-web no 10.0.0.1:9000 TCP
  reaches mall-web TCP 10.0.0.1:9001 TCP
  reaches mall-vault no 10.0.0.1:9001 TCP
  reaches shop-till TCP 10.0.0.1:9000 TCP
  fails 'warning: the network rules of the project end' capstan project rm mall </dev/null
  # The rules hold while the node is away, and after its return.
  on s2 systemctl restart capstan
  await reaches mall-web TCP 10.0.0.1:9001 TCP
  reaches mall-web no 10.0.0.1:9000 TCP
  capstan project set mall --egress 0.0.0.0/0
  await reaches mall-web TCP 10.0.0.1:9000 TCP
}
