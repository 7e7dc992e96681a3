# Each file of examples/, unchanged, except those that online/run has. table.rs describes this file.

--- # specs/build-and-test.yaml
#$ serve_project
#$ prints 'all tests passed' request build-and-test "url=http://10.0.0.1:8000/$ID/project/.git"

--- # ci/ci.yaml
#$ serve_project
#$ commit=$(cut -f1 "$DIR/project/.git/info/refs") url=http://10.0.0.1:8000/$ID/project/.git
#$ body=$(jq -n --arg after "$commit" --arg url "$url" '{ref: "refs/heads/fix/sum", $after, repository: {clone_url: $url}}')
#$ push() { get --insecure -H 'Authorization: Bearer correct-horse' -d "$body" https://10.0.0.13:8641/cluster/v1/hooks/ci/push | jq -er .id; }
#$ first=$(push); second=$(push)
#$ for id in "$first" "$second"; do capstan request wait "$id" || { capstan request log "$id"; false; }; done
#$ prints "fix/sum ${commit::8}" capstan request ls --type ci
#$ (cd "$DIR"; capstan request download "$second" test)
#$ grep -r --include=report.xml 'sum 5' "$DIR"

--- # preview/pull.yaml
#$ mkdir "$DIR/shop"
#$ printf '%s\n' 'FROM busybox' 'COPY Dockerfile /' >"$DIR/shop/Dockerfile"
#$ echo '{services: {web: {build: ., command: sleep 600, stop_signal: KILL, environment: [HOST], volumes: ["data:/data"],
#$   deploy: {update_config: {monitor: 1s}}}}, volumes: {data: {}}}' >"$DIR/shop/compose.yaml"
#$ commit_all "$DIR/shop"
#$ cp "$DIR"/shop/.git/info/refs{,'?service=git-upload-pack'}
#$ capstan project create preview --yes
#$ printf correct-horse | capstan secret put preview/hook
#$ capstan spec push --yes --project preview examples/preview
#$ await prints preview-pull/changed capstan trigger ls
#$ body() { jq -n --arg action "$1" --arg sha "$(cut -f1 "$DIR/shop/.git/info/refs")" --arg url "http://10.0.0.1:8000/$ID/shop/.git" \
#$   '{$action, number: 7, repository: {id: 1, clone_url: $url}, pull_request: {head: {$sha, repo: {id: 1}}}}'; }
#$ event() { id=$(get --insecure -H 'Authorization: Bearer correct-horse' -H 'X-GitHub-Event: pull_request' -d "$(body "$1")" \
#$   https://10.0.0.13:8641/cluster/v1/hooks/preview-pull/changed | jq -er .id); capstan request wait "$id" || { capstan request log "$id"; false; }; }
#$ event opened
#$ prints '^7.preview.example.com$' capstan exec preview-7-web -- sh -c 'echo "$HOST"'
#$ fails 'preview --allow-volume-removal' event closed
#$ capstan lrp show preview-7-web
#$ capstan project set preview --allow-volume-removal
#$ capstan volume create preview-other --cell s2
#$ token=$(capstan token create --name previewer --role operator@preview -o json | jq -r .token)
#$ CAPSTAN_TOKEN=$token fails admin@preview capstan volume rm --yes preview-other
#$ event closed
#$ event closed
#$ await not prints preview-7 capstan volume ls
#$ not prints preview-7 capstan lrp ls

--- # specs/test.yaml
#$ request test sleepTime=10

--- # specs/release.yaml
#$ request release version=1.2.3 "chat=http://10.0.0.1:8000/$ID/chat"
#$ grep 'release 1.2.3: COMPLETE' "$DIR/chat"
#$ get "$(endpoint shop)"
#$ capstan lrp rm shop

--- # specs/release-with-approval.yaml
#$ id=$(detach release-with-approval version=1.2.3)
#$ await capstan request approve "$id"
#$ capstan request wait "$id"

--- # specs/notify.yaml
#$ request notify "url=http://10.0.0.1:8000/$ID/chat" text=hello
#$ grep hello "$DIR/chat"

--- # specs/wait-until-healthy.yaml
#$ id=$(detach wait-until-healthy "url=http://10.0.0.1:8000/$ID/health" settleTime=10)
#$ await test -e "$DIR/health.head"
#$ touch "$DIR/health"
#$ capstan request wait "$id"

--- # specs/fetch-artifact.yaml
#$ seq 1000 >"$DIR/from"
#$ request fetch-artifact "url=file://$DIR/from" "to=$DIR/to" "sha256=$(sha256sum <"$DIR/from" | cut -c-64)"
#$ cmp "$DIR"/{from,to}

--- # specs/pack-logs.yaml
#$ seq 1000 >"$DIR/a.log"
#$ request pack-logs "dir=$DIR"
#$ prints a.log tar -tf "$DIR.logs.tar.gz"

--- # specs/pack-many-logs.yaml
#$ for name in web db; do mkdir "$DIR/$name"; seq 1000 >"$DIR/$name/a.log"; done
#$ request pack-many-logs "dirs:=[\"$DIR/web\", \"$DIR/db\"]"
#$ ls "$DIR"/{web,db}.logs.tar.gz

--- # specs/pack-log-tree.yaml
#$ for name in web db; do mkdir "$DIR/$name"; seq 1000 >"$DIR/$name/a.log"; done
#$ request pack-log-tree "root=$DIR"
#$ ls "$DIR"/{web,db}.logs.tar.gz

--- # specs/rotate-logs.yaml
#$ mkdir -m 777 "$DIR/web"; seq 1000 >"$DIR/web/a.log"
#$ request rotate-logs "dir=$DIR/web" action=move
#$ test ! -e "$DIR/web/a.log"

--- # lrps/clock.yaml
#$ capstan lrp apply examples/lrps/clock.yaml
#$ await prints UTC capstan lrp logs clock
#$ capstan lrp rm clock

--- # lrps/hello.yaml
#$ capstan lrp desire examples/lrps/hello.yaml
#$ await json '.endpoints | length == 2' endpoints hello
#$ get "$(endpoint hello)"
#$ capstan lrp rm hello

--- # lrps/web.yaml
#$ capstan lrp apply examples/lrps/web.yaml
#$ get "$(endpoint web)"

--- # specs/deploy-blue-green.yaml
#$ capstan lrp apply examples/lrps/web.yaml
#$ request deploy-blue-green blue=web lrp:='{"run": "python3 -m http.server $PORT -d /usr", "ports": [8080], "health": {"http": "/"}, "update": {"at_once": 2, "healthy_for": "1s"}}'
#$ prints share/ get "$(endpoint web)"
#$ capstan lrp rm web

--- # stack/compose.yaml
#$ export DB_PASSWORD=not-a-real-one
#$ capstan compose -f examples/stack/compose.yaml up
#$ await get -X POST "$(endpoint shop-proxy)/orders"
#$ await prints '^1.t' get "$(endpoint shop-proxy)/orders"
#$ capstan compose -f examples/stack/compose.yaml down

--- # haproxy
#$ capstan compose -f node/tests/installed/haproxy/compose.yaml up
#$ await prints 'hello from' get -H 'Host: hello.example.com' "$(endpoint edge-proxy)"
#$ capstan compose -f node/tests/installed/haproxy/compose.yaml down

--- # a PostgreSQL volume moves
#$ capstan volume create moving --cell s2
#$ capstan lrp apply - <<<'{name: moving, image: "postgres:16", env: {POSTGRES_PASSWORD: pw}, update: {healthy_for: 1s},
#$   stop: {after: 0s}, volumes: [{name: moving, path: /var/lib/postgresql/data}]}'
#$ sql() { capstan exec moving -- psql postgres://postgres:pw@127.0.0.1 -Atc "$1"; }
#$ move() { capstan lrp scale moving 0; capstan volume move moving --cell "$1" --copy; capstan lrp scale moving 1; }
#$ await sql 'create table t as select generate_series(1, 1000) n'
#$ move w1
#$ not on s2 test -e /var/lib/capstan-volumes/moving
#$ await sql 'insert into t values (7)'
#$ move s2
#$ await prints '^500507$' sql 'select sum(n) from t'
#$ capstan lrp rm moving
