# Packs the logs of several directories, two at a time.
#
#   mkdir -p /tmp/shop/web /tmp/shop/db && for d in web db; do seq 100000 >/tmp/shop/$d/$d.log; done
#   capstan request start pack-many-logs dirs:='["/tmp/shop/web","/tmp/shop/db"]' --wait
#
# Result: an archive beside each directory, such as /tmp/shop/web.logs.tar.gz. If one directory fails, no
# further one starts.
args:
  dirs: {type: list, pattern: '/\S+', description: Absolute paths of directories with *.log files}
steps:
  pack:
    each: ${{ args.dirs }}
    parallel: 2
    request: pack-logs
    with: {dir: "${{ item }}"}
