# Lists, packs or moves the logs of a directory: the value of an arg chooses the sequence.
#
#   capstan request start rotate-logs dir=/tmp/shop/web --wait               # lists the logs
#   capstan request start rotate-logs dir=/tmp/shop/web action=pack --wait   # packs and checks; the logs stay
#   capstan request start rotate-logs dir=/tmp/shop/web action=move --wait   # packs, checks, deletes the logs
#
# `move` puts the time into the name of the archive, such as /tmp/shop/web.logs.20261120T191500Z.tar.gz. So
# the next archive does not replace it.
#
# The sequence is chosen when the request is created, so `request show` lists only the jobs of that action. An
# unknown action is refused with 400 and the list of actions, and nothing is stored. That is why `eq` has no
# `default:`.
sequences:
  rotate-logs:
    request: true
    args:
      required:
        - name: dir
          desc: Directory of closed *.log files; absolute, without blanks, on the node that runs the request
      optional:
        - name: action
          desc: list, pack or move
          default: list
    nodes:
      rotate:
        category: conditional
        if: action
        eq:
          list: list-logs
          pack: pack-and-check
          move: pack-check-and-drop
        args:
          - expected: dir
        deps: []

  list-logs:
    args:
      required:
        - name: dir
          desc: Directory to list
      static:
        - name: listCommand
          default: measure-logs
    nodes:
      list:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: listCommand
          - expected: args
            given: dir
        deps: []

  pack-check-and-drop:
    args:
      required:
        - name: dir
          desc: Directory whose *.log files go into the archive
      static:
        - name: dropCommand
          default: drop-packed-logs
    nodes:
      pack:
        category: sequence
        type: pack-and-check
        args:
          - expected: dir
        deps: []
      # Runs only after a successful check, and compares every byte again before it deletes a log.
      drop:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: dropCommand
          - expected: args
            given: dir
        deps: [pack]
