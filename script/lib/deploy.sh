# shellcheck shell=bash
# Checks of deploy/ and of the packages. They need no registry of images, and no systemd on this machine. Source
# this file after deps.sh.

# shellcheck source=script/lib/images.sh
source "$ROOT/script/lib/images.sh"

PACKAGES=$ROOT/target/package

# The Containerfile copies every member of the workspace into the image. Cargo needs them all.
check_container_context() (
  local context
  context=$(mktemp -d)
  trap 'rm -rf "$context"' EXIT
  copy_container_context "$context"
  cd "$context" || exit
  cargo metadata --locked --offline --no-deps --format-version 1 >/dev/null &&
    echo "the Containerfile copies all files that cargo reads"
)

# The Containerfile builds, and its image runs a node. The image gets the debug build of the tests.
check_image() {
  require_namespaces
  require "to test the container image" buildah crun debootstrap podman
  local binary
  binary=$(build_for_tests capstan "${OPTIMISED[@]}")
  unshare --mount --pid --fork --kill-child --mount-proc "$ROOT/script/lib/image-test" "$binary"
}

# The firewall rules agree with docs/operations/network.md. Network namespaces stand for the machines.
check_firewall() {
  require_namespaces
  require "to test the firewall rules" ip:iproute2 nft:nftables python3
  unshare --net --mount "$ROOT/script/lib/firewall-test"
}

# The packages of profile $1 work on a Debian that has only the base system.
check_debian_package() {
  require_namespaces
  require "to test the package" debootstrap ip:iproute2
  rm -rf "$PACKAGES"
  "$ROOT/script/package" "$1"
  ls -l --human-readable "$PACKAGES"
  local debian image
  debian=$(debian_root)
  unshare --net --mount --pid --fork "$ROOT/script/lib/package-test" "$debian" "$PACKAGES"/capstan{_*.deb,-*.tar.gz}
  image=$("$ROOT/script/test-images" web)
  in_guest "$PACKAGES/*.deb" "timeout 30m $ROOT/script/lib/guest-checks $image" "$PACKAGES" "$ROOT/script" "$image"
}

# The arguments are those of script/lib/guest, without the first.
in_guest() {
  [[ $(uname -m) == x86_64 ]] || skip "the virtual machine is x86-64"
  require "to boot a Debian with the packages" qemu-system-x86_64:qemu-system-x86 mkfs.ext4:e2fsprogs
  unshare --mount --pid --fork --kill-child --mount-proc "$ROOT/script/lib/guest" "$(debian_root)" "$@"
}

require_packages() {
  require_namespaces
  compgen -G "$PACKAGES/capstan_*.deb" >/dev/null || skip "needs the packages of script/package"
}

# Runs the table of the installed cluster in a virtual machine. Its cgroups have controllers, whatever this machine has.
# LANES rows run side by side. The default is one, because emulation is slow.
check_guest() {
  require_packages
  prepare_containers
  local suite files rows
  suite=$(cargo_here test "${OPTIMISED[@]}" --test installed --no-run --message-format json |
    sed -n '\|"src_path":"[^"]*/node/tests/installed/main.rs"| s/.*"executable":"\([^"]*\)".*/\1/p')
  mapfile -t files < <(find "$ROOT" -mindepth 1 -maxdepth 1 ! -name target ! -name .git)
  rows="$ROOT/node/tests/installed/pull-images $suite --test-threads=${LANES-1} ${ROWS-}"
  in_guest "${CONTAINER_PROGRAMS[*]#*:} dpkg-dev jq python3 git pebble openssl procps" \
    "XDG_CACHE_HOME=${CACHE%/*} CAPSTAN_PACKAGES=$PACKAGES $ROOT/script/cluster $rows" \
    "${files[@]}" "$PACKAGES" "$suite" "$CACHE"/{debian,images}
}

# Upgrades an installed cluster from the packages of the previous release to those of today.
check_upgrade() {
  require_packages
  git -C "$ROOT" rev-parse --verify --quiet "$PREVIOUS_RELEASE^{commit}" &>/dev/null || skip "needs the history of a clone"
  local old=$CACHE/old-packages/$PREVIOUS_RELEASE binary
  binary=$("$ROOT/script/old-program" "$PREVIOUS_RELEASE")
  rm -rf "$old"
  mkdir -p "$old"/target/{package,stage}
  git -C "$ROOT" archive "$PREVIOUS_RELEASE" | tar --extract --directory "$old"
  cp "$binary" "$old/target/stage/"
  # shellcheck disable=SC2016 # for the shell that runs the scripts of that release
  ROOT=$old PACKAGE_FOLDER=$old/target/package PACKAGE_COMPRESSION=none bash -ec 'say() { :; }; source "$ROOT/script/lib/package.sh"
    package_deb "$ROOT/target/stage"; package_containers_deb "$ROOT/target/stage"'
  CAPSTAN_PACKAGES=$old/target/package "$ROOT/script/cluster" "$ROOT/node/tests/installed/upgrade/run" "$old/target/package" "$PACKAGES"
  CAPSTAN_PACKAGES=$old/target/package "$ROOT/script/cluster" "$ROOT/node/tests/installed/upgrade/releases" "$binary" \
    "$(build_for_tests capstan "${OPTIMISED[@]}")"
}

# `cargo install --git` works with a clone, and its binary runs a pipeline.
check_cargo_install() (
  [[ -e $ROOT/.git ]] || skip "cargo install --git needs a clone"
  local folder target
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  target=$(target_dir)
  cd / && cargo install --quiet --debug --locked --git "file://$ROOT" --root "$folder" --target-dir "$target" \
    capstan-node &&
    PATH=$folder/bin:/usr/bin:/bin "$ROOT/script/lib/first-pipeline" "$ROOT/docs/start/tutorial.md"
)
