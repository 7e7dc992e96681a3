# Packs the logs of every directory below a root. One step finds the list for the next.
#
#   mkdir -p /tmp/shop/web /tmp/shop/db /tmp/shop/empty
#   for d in web db; do seq 100000 >/tmp/shop/$d/$d.log; done
#   capstan request start pack-log-tree root=/tmp/shop --wait
#
# Result: /tmp/shop/web.logs.tar.gz and /tmp/shop/db.logs.tar.gz, and nothing for `empty`. The request fails
# if the root is missing or has no logs.
args:
  root: {pattern: '/\S*', description: The absolute path of a directory whose subdirectories have logs}
steps:
  find: |
    find "$root/" -mindepth 1 -maxdepth 1 -type d | sort | while IFS= read -r dir; do
      [[ -z $(find "$dir" -type f -name '*.log' -print -quit) ]] || echo "$dir"
    done | grep . || { echo "found no directory with logs below $root" >&2; exit 1; }
  pack:
    request: pack-many-logs
    with: {dirs: "${{ steps.find.lines }}"}
