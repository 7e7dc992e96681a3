# HAProxy follows the SRV records of an LRP, as in docs/guides/endpoints.md.
name: edge
services:
  # With deploy: {replicas: N}, each of N cells gets a proxy.
  proxy:
    image: haproxy:3.0
    # The image's user may not bind port 80, so the cell does.
    ports: ["80:8080"]
    volumes: [./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro]
    restart: always
  hello:
    image: busybox:1.37
    command: [sh, -c, "echo hello from $$(hostname) >/tmp/index.html && exec httpd -f -p 8000 -h /tmp"]
    init: true
    # A port without a host port is listed among the endpoints of the LRP edge-hello.
    ports: [8000]
    deploy: {replicas: 2}
