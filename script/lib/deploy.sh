# shellcheck shell=bash
# Checks of deploy/ and of the packages. They need no registry of images, and no systemd on this machine. Source
# this file after build-env.sh.

# shellcheck source=script/lib/images.sh
source "$ROOT/script/lib/images.sh"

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
  binary=$(build_for_tests capstan)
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
  rm -rf "$ROOT/target/package"
  "$ROOT/script/package" "$1"
  ls -l --human-readable "$ROOT/target/package"
  local debian
  debian=$(debian_root)
  unshare --net --mount --pid --fork "$ROOT/script/lib/package-test" "$debian" \
    "$ROOT"/target/package/capstan_*.deb "$ROOT"/target/package/capstan-*.tar.gz

  [[ $(uname -m) == x86_64 ]] || skip "the virtual machine for capstan-containers is x86-64"
  require "to boot a Debian with the packages" qemu-system-x86_64:qemu-system-x86 mkfs.ext4:e2fsprogs
  unshare --mount --pid --fork --kill-child --mount-proc "$ROOT/script/lib/guest-test" "$debian" \
    "$("$ROOT/script/test-images" web)" "$ROOT"/target/package/*.deb
}

# `cargo install --git` works with a clone, as README.md says, and its binary runs a pipeline.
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
