# shellcheck shell=bash
# Makes images without a registry. Source this file after common.sh and deps.sh.

# Installs what the package capstan-containers depends on, and the programs that make and serve images.
ensure_container_packages() {
  local new_units=()
  have docker-registry || new_units=(docker-registry.service)
  have crun skopeo slirp4netns newuidmap nft ip catatonit buildah debootstrap docker-registry busybox ||
    install_packages "to test containers" crun skopeo slirp4netns uidmap nftables iproute2 catatonit buildah \
      debootstrap docker-registry busybox-static
  disable_units "${new_units[@]}"
}

# Debian starts the services of a new package, now and at each boot. The tests need only its programs.
disable_units() {
  if (($# == 0)) || ! have systemctl; then return 0; fi
  systemctl disable "$@" >&2 || say "could not disable $*"
  [[ ! -d /run/systemd/system ]] || systemctl stop "$@" >&2 || say "could not stop $*"
}

# Prints a folder with a new Debian, of the same release and from the same mirror as this machine. The cache
# keeps it for the rest of the month, because its users change only copies.
debian_root() (
  local codename mirror folder
  # shellcheck source=/dev/null
  codename=$(. /etc/os-release && echo "$VERSION_CODENAME")
  folder=$CACHE/debian/$codename-$(date +%Y-%m)
  mkdir -p "$CACHE"
  exec 9>"$CACHE/debian.lock"
  flock 9
  if [[ ! -d $folder ]]; then
    say "installing a new Debian in $folder"
    rm -rf "$CACHE/debian"
    mkdir -p "$CACHE/debian"
    # shellcheck disable=SC2016 # apt replaces this variable
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Codename: $codename" | head -n 1)
    debootstrap --variant=minbase "$codename" "$folder.new" "$mirror" >&2 ||
      die "debootstrap failed: see $folder.new/debootstrap"
    rm -f "$folder.new"/var/cache/apt/archives/*.deb
    mv "$folder.new" "$folder"
  fi
  printf '%s\n' "$folder"
)

# Makes buildah and podman keep their images and containers in folder $1, and not in those of the machine.
use_image_storage() {
  printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$1/images" "$1/run" >"$1/storage.conf"
  export CONTAINERS_STORAGE_CONF=$1/storage.conf BUILDAH_FORMAT=docker BUILDAH_ISOLATION=chroot
}

# Makes the image localhost/debian from `debian_root`.
import_debian() {
  local debian container
  debian=$(debian_root)
  container=$(buildah from scratch)
  tar --create --directory "$debian" --exclude='./usr/share/'{doc,locale,info}'/*' --exclude='./dev/*' . |
    tar --extract --directory "$(buildah mount "$container")"
  buildah copy --quiet "$container" "$ROOT/tools/testing/fixtures/images/install-packages" /usr/local/bin/ >/dev/null
  buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$container"
  buildah commit --quiet --rm "$container" localhost/debian >/dev/null
}

# Copies the files of the checkout that the first stage of deploy/container/Containerfile reads into folder $1.
copy_container_context() (
  local line words
  cd "$ROOT" || exit
  while read -r line; do
    read -ra words <<<"$line"
    # All words between COPY and the last one are sources.
    cp -r --parents --target-directory="$1" "${words[@]:1:${#words[@]}-2}"
  done < <(sed -n '/AS builder/,/^FROM/{/^COPY /p}' deploy/container/Containerfile)
)
