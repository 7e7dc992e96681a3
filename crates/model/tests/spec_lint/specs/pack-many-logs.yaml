# Packs the logs of many directories, two at a time: one sequence for each element of a list.
#
#   mkdir -p /tmp/shop/web /tmp/shop/db && for d in web db; do seq 100000 >/tmp/shop/$d/$d.log; done
#   capstan request start pack-many-logs dirs:='["/tmp/shop/web","/tmp/shop/db"]' --wait
#
# `:=` passes a list, where `=` would pass a text. Result: an archive beside each directory, such as
# /tmp/shop/web.logs.tar.gz. The request has 4 jobs of its own, 6 for each directory, and 4 more if there are
# several directories: 20 here.
#
# If a directory fails for good, no further one starts, and those in progress finish. The request then ends
# FAIL, and `request log` names the directory. A new start packs all of them again, which does no harm.
sequences:
  pack-many-logs:
    request: true
    args:
      required:
        - name: dirs
          desc: List of directories; each absolute, without blanks, on the node that runs the request
    nodes:
      pack:
        category: sequence
        # From pack-logs.yaml. A sequence can be used in every file.
        type: pack-and-check
        # LIST:ELEMENT. Each expansion of the sequence gets one element of `dirs` as its arg `dir`.
        each:
          - dirs:dir
        # The disk limits the speed, so more at a time would not be faster. The third starts when one of the
        # first two is complete.
        parallel: 2
        deps: []
