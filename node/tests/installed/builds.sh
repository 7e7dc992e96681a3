# shellcheck shell=bash disable=SC2016
# The row `builds`: a compose stack with `build` and large local paths, built by buildah.
export CAPSTAN_BUILDER=buildah
mkdir -p /run/shared/built/{web,tool,site/empty,data,bin}
cd /run/shared/built || exit
printf '%s\n' 'FROM docker.io/library/busybox' 'COPY word /' 'HEALTHCHECK --interval=1s CMD touch /dev/shm/checked' |
  tee web/Dockerfile >tool/Dockerfile
echo one | tee {web,tool,site,data}/word >data/kept
seq 100000 | tee {site,data}/large >large
chmod 600 site/large
cat >compose.yaml <<'END'
x-idle: &idle {command: sleep 600, stop_signal: KILL, deploy: {update_config: {monitor: 1s}}}
services:
  web: {<<: *idle, build: web, deploy: {replicas: 3, placement: {max_replicas_per_node: 1}, update_config: {monitor: 1s, parallelism: 3}}}
  tool: {<<: *idle, build: tool, image: "${TOOL:-tool:1}"}
  files:
    <<: *idle
    image: ${TOOL:-tool:1}
    user: "70"
    volumes: ["./site:/site:ro", "./data:/state", "./large:/large"]
    x-capstan: {cell: w1}
END

# Succeeds if these are the versions of web, tool and files.
versions() {
  local service found=()
  for service in web tool files; do
    found+=("$(api "/cluster/v1/lrps/built-$service/versions" | jq .update.version)")
  done
  prints "^$*\$" echo "${found[@]}"
}

images() {
  json "map(select(.image | test(\"/built[-/]\"))) | length == $1" image ls
}

# A docker without an engine and a broken podman do not hide buildah. A plan uploads nothing.
ln -s /bin/false bin/docker
ln -s /bin/false bin/podman
prints 'building with buildah' env -u CAPSTAN_BUILDER PATH="$PWD/bin:$PATH" capstan compose plan
fails 'builds none' capstan compose up --no-build
images 0

capstan compose up
json '[.records[].cell_id] | unique | length == 3' lrp explain built-web
prints '^one$' capstan compose exec web cat /word /dev/shm/checked
ID=built-files inside 'cmp /site/large /state/large; cmp /large /state/large; test -d /site/empty
  test "$(stat -c %a:%u /site/large)" = 600:70; echo own | tee /state/kept >/large'
fails Read-only capstan compose exec files touch /site/new

touch site/large web/word
capstan compose up
versions 1 1 1

# A failed build changes nothing, although other builds have succeeded.
echo two | tee web/word >tool/word
echo 'RUN echo broken-$((6 * 7)); false' >>tool/Dockerfile
fails broken-42 capstan compose up --build
versions 1 1 1
images 5

# An image that exists is built again only on request.
sed -i '$d' tool/Dockerfile
capstan compose up
versions 2 1 1
prints '^two$' capstan compose exec web cat /word

echo two | tee site/word >data/word
capstan compose build tool
capstan compose up --no-build
versions 2 2 2
ID=built-files inside 'test "$(echo $(cat /word /site/word /state/word /state/kept /large))" = "two two two own own"'
json '.services.tool.after.rootfs | test("///busybox@")' compose --env-file <(echo TOOL=busybox) plan tool

# Without the cache, a second build would give another image.
printf '%s\n' 'FROM docker.io/library/busybox' 'RUN cat /proc/sys/kernel/random/uuid >/id' >web/Twin
echo '{name: twins, services: {a: {build: &same {context: web, dockerfile: Twin}}, b: {build: *same}}}' >twins.yaml
json '[.[] | sub(".*@"; "")] | length == 2 and (unique | length) == 1' compose -f twins.yaml build --no-cache

fails built-web capstan image rm built-web
capstan compose down
capstan image rm built-web
