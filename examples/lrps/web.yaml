# A web server that is updated without an outage: two instances, which the cell checks over HTTP.
#
#   capstan lrp apply examples/lrps/web.yaml
#   capstan lrp plan examples/lrps/web.yaml --set env.GREETING=hi     # shows the effect of a change
#   capstan lrp apply examples/lrps/web.yaml --set env.GREETING=hi    # replaces one instance after the other
#   capstan lrp history web
#   capstan lrp revert web
#   capstan lrp rm web
name: web
# Host processes share the network of their cell, so each gets its own port in place of 8080.
run: python3 -m http.server "$PORT"
ports: [8080]
instances: 2
memory_mb: 64
env: {GREETING: hello}
routes: {names: [web]}
# An instance is healthy while this page responds with a status from 200 to 399.
health: {http: /}
# An instance gets SIGTERM 5 s after it has left the lists for callers, and SIGKILL 10 s later.
stop: {after: 5s, within: 10s}
# A new copy must be healthy for 5 s before the old one stops. If the new version fails, the old one returns.
update: {order: start-first, at_once: 1, healthy_for: 5s, on_failure: revert}
