# shellcheck shell=bash
# Makes images without a registry. Source this file after common.sh and deps.sh.

# What the package capstan-containers depends on, and the programs that make and serve images.
CONTAINER_PROGRAMS=(crun skopeo slirp4netns newuidmap:uidmap nft:nftables ip:iproute2 catatonit buildah debootstrap docker-registry)

ensure_container_packages() {
  provide "to test containers" "${CONTAINER_PROGRAMS[@]}"
}

# Writes a static busybox into folder $1. Installing its package would remove the machine's own busybox.
fetch_busybox() (
  cd "$1" || exit
  local download=(apt-get download -qq -o APT::Sandbox::User=root busybox-static)
  "${download[@]}" || { with_apt_lock apt-get update -qq && "${download[@]}"; }
  dpkg-deb --fsys-tarfile busybox-static_*.deb | tar --extract --to-stdout --wildcards '*/bin/busybox' >busybox
  chmod 755 busybox
  rm busybox-static_*.deb
)

# Prints a folder with a new Debian, of the same release and from the same mirror as this machine. The cache
# keeps it for the rest of the month, because its users change only copies.
debian_root() (
  local codename mirror folder components=main
  ! is_ubuntu || components=main,universe
  # shellcheck source=/dev/null
  codename=$(. /etc/os-release && echo "${UBUNTU_CODENAME:-$VERSION_CODENAME}")
  folder=$CACHE/debian/$codename-$(date +%Y-%m)
  mkdir -p "$CACHE"
  exec 9>"$CACHE/debian.lock"
  flock 9
  if [[ ! -d $folder ]]; then
    say "installing a new Debian in $folder"
    rm -rf "$CACHE/debian"
    mkdir -p "$CACHE/debian"
    # shellcheck disable=SC2016 # apt replaces this variable
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' "Release: $codename" | head -n 1)
    debootstrap --variant=minbase --components="$components" "$codename" "$folder.new" "$mirror" >&2 ||
      die "debootstrap failed: see $folder.new/debootstrap"
    rm -f "$folder.new"/var/cache/apt/archives/*.deb
    mv "$folder.new" "$folder"
  fi
  printf '%s\n' "$folder"
)

# Prints a folder with the system of a machine of script/cluster: `debian_root` with systemd, the dependencies of
# Capstan's packages, and programs for jobs.
machine_root() (
  set -e
  local debian folder packages
  read -ra packages < <(sed -n 's/^Depends: [^,]*,//p' "$ROOT/deploy/debian/containers/control.in" | tr -d ,)
  packages+=(systemd buildah curl gcc git jq libc6-dev make npm openssh-client procps python3 python3-venv restic)
  debian=$(debian_root)
  folder=$debian-machine-$(sha256sum <<<"${packages[*]}" | cut -c1-8)
  exec 9>"$CACHE/debian.lock"
  flock 9
  if [[ ! -d $folder ]]; then
    say "installing in $folder, once: ${packages[*]}"
    rm -rf "$debian"-machine-*
    cp --archive "$debian" "$folder.new"
    cp "$ROOT/tools/testing/fixtures/images/install-packages" "$folder.new/root/"
    PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/tmp unshare --mount --pid --fork --mount-proc \
      chroot "$folder.new" sh -c 'mount -t proc proc /proc && /root/install-packages "$@"' sh "${packages[@]}" \
      >"$folder.log" 2>&1 || die "cannot install the packages: $(tail -n 30 "$folder.log")"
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
