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
  if ((EUID != 0)) || ! unshare --mount true 2>/dev/null; then
    echo "NOT CHECKED: testing the container image takes root and namespaces"
    return 0
  fi
  ensure_container_packages
  if ! have podman; then
    install_packages "to test the container image" podman
    disable_units podman.socket podman.service podman-restart.service podman-auto-update.{timer,service}
  fi
  build_capstan dev
  unshare --mount --pid --fork --kill-child --mount-proc "$ROOT/script/lib/image-test" "$(capstan_program dev)"
}

# The firewall rules agree with docs/operations/network.md. Network namespaces stand for the machines.
check_firewall() {
  if ((EUID != 0)) || ! unshare --net true 2>/dev/null; then
    echo "NOT CHECKED: testing the firewall rules takes root and network namespaces"
    return 0
  fi
  have ip nft python3 || install_packages "to test the firewall rules" iproute2 nftables python3
  unshare --net --mount "$ROOT/script/lib/firewall-test"
}

# Installs the programs that the tutorial names. Its test sees only those of the distribution.
ensure_tutorial_packages() {
  local new_units=()
  have redis-server || new_units=(redis-server.service)
  PATH=/usr/bin have curl jq python3 redis-server || install_packages "to run the tutorial" curl jq python3 redis-server
  disable_units "${new_units[@]}"
}

# The packages of profile $1 work on a Debian that has only the base system.
check_debian_package() {
  if ((EUID != 0)) || ! unshare --net true 2>/dev/null; then
    echo "NOT CHECKED: testing the package takes root and namespaces"
    return 0
  fi
  have debootstrap ip || install_packages "to test the package" debootstrap iproute2
  rm -rf "$ROOT/target/package"
  "$ROOT/script/package" "$1"
  ls -l --human-readable "$ROOT/target/package"
  local debian
  debian=$(debian_root)
  unshare --net --mount --pid --fork "$ROOT/script/lib/package-test" "$debian" \
    "$ROOT"/target/package/capstan_*.deb "$ROOT"/target/package/capstan-*.tar.gz

  have qemu-system-x86_64 mkfs.ext4 || install_packages "to boot a Debian with the packages" qemu-system-x86 e2fsprogs
  if [[ $(uname -m) != x86_64 ]]; then
    echo "NOT CHECKED: the virtual machine for capstan-containers is x86-64"
    return 0
  fi
  unshare --mount --pid --fork --kill-child --mount-proc "$ROOT/script/lib/guest-test" "$debian" \
    "$("$ROOT/script/test-images" web)" "$ROOT"/target/package/*.deb
}

# `cargo install --git` works with a clone, as README.md says, and its binary runs a pipeline. A debug build in
# the shared target folder finds most dependencies compiled.
check_cargo_install() (
  local folder target
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  target=$(target_dir)
  cd / && cargo install --quiet --debug --locked --git "file://$ROOT" --root "$folder" --target-dir "$target" \
    capstan-node &&
    PATH=$folder/bin:/usr/bin:/bin "$ROOT/script/lib/first-pipeline" "$ROOT/docs/start/tutorial.md"
)
