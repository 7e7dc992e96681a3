# A web server in the long form of Diego's API: two instances with a health check. web.yaml is shorter.
#
#   capstan lrp desire examples/lrps/hello.yaml
#   capstan lrp show hello            # lists the instances with their cells and ports
#   capstan lrp explain hello         # explains why they run there
#   capstan lrp logs hello --follow
#   capstan lrp scale hello 3
#   capstan lrp rm hello
#
# The file may also be JSON. Instances share the network of their cell, so a process must listen on the port
# in CAPSTAN_PORT_8080, and not on 8080.
process_guid: hello
domain: examples
rootfs: preloaded:host
instances: 2
memory_mb: 64
ports: [8080]
action:
  run:
    path: sh
    args: ["-c", "exec python3 -m http.server \"$CAPSTAN_PORT_8080\""]
    user: nobody
# The cell runs this again and again. The first success makes an instance healthy.
monitor:
  timeout:
    # In nanoseconds.
    timeout: 5000000000
    action:
      run:
        path: sh
        args: ["-c", "exec curl --fail --silent --output /dev/null \"http://127.0.0.1:$CAPSTAN_PORT_8080/\""]
        user: nobody
# In seconds. An instance that is not healthy by then has crashed.
start_timeout: 30
