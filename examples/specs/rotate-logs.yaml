# Lists, packs or moves the logs of a directory. An arg chooses the steps.
#
#   capstan request start rotate-logs dir=/tmp/shop/web --wait               # prints the disk usage
#   capstan request start rotate-logs dir=/tmp/shop/web action=pack --wait   # packs and checks; the logs stay
#   capstan request start rotate-logs dir=/tmp/shop/web action=move --wait   # packs, checks, deletes the logs
#
# `move` adds the time to the name of the archive, so that the next one does not replace it.
args:
  dir: {pattern: '/\S+', description: The absolute path of a directory with closed *.log files}
  action: {choices: [list, pack, move], default: list}
steps:
  list:
    if: args.action == 'list'
    run: measure-logs "$dir"
  pack:
    if: args.action != 'list'
    request: pack-logs
    with: {dir: "${{ args.dir }}"}
  drop:
    if: args.action == 'move'
    run: drop-packed-logs "$dir"
    idempotent: true
