#!/bin/bash
# The program of a build's container. Arguments: the image without its digest, and those of `buildah build`.
set -euo pipefail

# buildah then knows that it is not the root of the machine.
export _CONTAINERS_USERNS_CONFIGURED="done" TMPDIR=/capstan/layers/tmp
mkdir -p /tmp /var/tmp "$TMPDIR"
buildah=(buildah --root /capstan/layers/storage --runroot /run/buildah --storage-driver overlay)

# An interrupted build leaves containers, with copies of its secrets. Only `RUN --mount=type=cache` stays in TMPDIR.
clean() {
  "${buildah[@]}" rm --all >/dev/null
  find "$TMPDIR" -mindepth 1 -maxdepth 1 ! -name 'buildah-cache*' -exec rm -rf {} +
}

# buildah prints the id of each layer that it creates or reuses.
exec 3> >(sed --unbuffered '/--> [0-9a-f]\{11,\}$/w /tmp/used')
copying=$!
"${buildah[@]}" build --layers --force-rm --format docker --tag built --isolation oci --network host \
  --runtime crun --runtime-flag cgroup-manager=disabled --cap-drop NET_RAW --ulimit "nofile=$(ulimit -Hn)" \
  --security-opt seccomp=/etc/containers/seccomp.json "${@:2}" >&3 3>&- &
building=$!
exec 3>&-
trap '{ kill -KILL "$building"; wait "$building"; clean; } 2>/dev/null || true; exit 143' TERM
wait "$building"
trap - TERM
wait "$copying"

"${buildah[@]}" push --quiet --digestfile /tmp/digest built dir:/capstan/image
echo "image=$1@$(</tmp/digest)" | tee "$CAPSTAN_OUTPUT"

# The cache keeps only the layers of this build, in all its stages. A `RUN` may have printed a line with no real id.
number=0
while read -r line; do
  "${buildah[@]}" tag "${line##* }" "used:$((number += 1))" 2>/dev/null || true
done </tmp/used
clean
"${buildah[@]}" rmi --prune >/dev/null
