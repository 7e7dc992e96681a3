# Packs the logs of every directory below a root. A job type in Python finds the directories.
#
#   mkdir -p /tmp/shop/web /tmp/shop/db /tmp/shop/empty
#   for d in web db; do seq 100000 >/tmp/shop/$d/$d.log; done
#   capstan request start pack-log-tree root=/tmp/shop --wait
#
# Result: /tmp/shop/web.logs.tar.gz and /tmp/shop/db.logs.tar.gz, and nothing for `empty`. A root that is
# missing or has no logs is refused with 400 and the reason, and nothing is stored.
#
# The type find-log-dirs is the executable ../jobs/find-log-dirs. It searches while the request is created,
# because `each` needs the list then. It searches on the node that you call: see ../README.md.
sequences:
  pack-log-tree:
    request: true
    args:
      required:
        - name: root
          desc: Directory with subdirectories of logs; absolute, without blanks, the same on every node
    nodes:
      find:
        category: job
        type: find-log-dirs
        args:
          - expected: root
        sets:
          - arg: dirs
        deps: []
      pack:
        category: sequence
        type: pack-and-check
        each:
          - dirs:dir
        parallel: 2
        deps: [find]
