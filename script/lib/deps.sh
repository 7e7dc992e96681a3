# shellcheck shell=bash
# The system packages that a build needs on a Debian or Ubuntu machine with Rust. Source this file after
# common.sh.
#
# g++           compiles RocksDB, lz4 and zstd, and links everything.
# libclang-dev  lets bindgen read RocksDB's C header. libclang1 lacks the headers of the compiler.
#
# The pinned toolchain has its own linker (docs/design/adr/0002-build-and-cache.md).

# Installs missing packages, and names them first. If none is missing, this needs no rights.
ensure_system_packages() {
  have cargo || die "cargo was not found: install Rust from https://rustup.rs, then run this again"

  local missing=()
  have c++ cc || missing+=(g++)
  libclang_is_complete || missing+=(libclang-dev)
  ((${#missing[@]})) || return 0

  install_packages "to build RocksDB and its bindings" "${missing[@]}" || die "cannot build without them"
}

# Installs Chromium if there is none. $CHROMIUM may name one that is not in PATH. Ubuntu has it only as a snap.
ensure_chromium() {
  [[ -n ${CHROMIUM:-} ]] || is_ubuntu || provide "to test pages in a browser" chromium
}

is_ubuntu() {
  grep -qs '^UBUNTU_CODENAME=' /etc/os-release
}

# The tests in Chromium look for axe-core here.
AXE=$CACHE/tools/axe-core/axe.min.js

# Puts axe-core into the cache. It comes from npm's registry.
ensure_axe() {
  local version=4.14.1 sha256=29348999450cdf2849a8e70b7912fc2da85a849da39c0d0d5394f51d4a9ed95c
  local script=$AXE scratch
  [[ -f $script && $(sha256sum <"$script") == "$sha256 "* ]] && return 0

  provide "to fetch axe-core, which checks the accessibility of pages" npm || return 0
  say "fetching axe-core $version"
  rm -f "$script"
  mkdir -p "${script%/*}"
  scratch=$(mktemp -d "$script.XXXXXX")
  if (cd "$scratch" && npm pack --loglevel=error --ignore-scripts "axe-core@$version" >/dev/null); then
    tar -xzOf "$scratch/axe-core-$version.tgz" package/axe.min.js >"$scratch/script"
    [[ $(sha256sum <"$scratch/script") == "$sha256 "* ]] ||
      die "axe-core $version from npm has another checksum than script/lib/deps.sh expects; see $scratch"
    mv "$scratch/script" "$script"
  else
    say "could not fetch axe-core, so the checks of accessibility are skipped"
  fi
  rm -rf "$scratch"
}

# Installs missing programs, and returns whether it could. $1 says why, such as "to check the scripts". Each other
# argument is PROGRAM, or PROGRAM:PACKAGE if the names differ.
provide() {
  local purpose=$1 entry missing=()
  for entry in "${@:2}"; do
    have "${entry%:*}" || missing+=("${entry#*:}")
  done
  ((${#missing[@]} == 0)) || install_packages "$purpose" "${missing[@]}"
}

# Installs Debian packages: all arguments after $1, which says why. It removes none, and starts no service. Fails
# with the command for root if it cannot install them.
install_packages() {
  local purpose=$1 as_root=() units
  shift
  ((EUID == 0)) || as_root=(sudo)
  say "these Debian packages are needed $purpose: $*"
  if ! have apt-get "${as_root[@]}" || ! "${as_root[@]}" true; then
    say "cannot install them; as root, run: apt-get update && apt-get install --no-install-recommends $*"
    return 1
  fi

  local install=(apt-get install --yes -qq --no-install-recommends --no-remove)
  with_apt_lock "${as_root[@]}" apt-get update -qq >&2 || say "apt-get update failed; using the old package lists"
  say "installing: $("${install[@]}" --simulate "$@" | awk '$1 == "Inst" { printf "%s ", $2 }')"
  # Debian starts the services of a new package, now and at each boot. The first two variables prevent the former.
  local variables=(SYSTEMD_OFFLINE=1 RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive)
  if ! with_apt_lock "${as_root[@]}" env "${variables[@]}" "${install[@]}" "$@" >/dev/null; then
    say "could not install $*"
    return 1
  fi
  mapfile -t units < <(dpkg --listfiles "$@" | sed -nE 's#^(/usr)?/lib/systemd/system/([^/@]+[.](service|socket|timer))$#\2#p')
  if ((${#units[@]})) && have systemctl; then
    "${as_root[@]}" systemctl --quiet disable "${units[@]}" >&2 || say "could not disable ${units[*]}"
    [[ ! -d /run/systemd/system ]] || "${as_root[@]}" systemctl stop "${units[@]}" >&2 || say "could not stop ${units[*]}"
  fi
}

# How long the scripts wait for apt. A machine that has just booted may install its updates first.
APT_WAIT_MINUTES=30

# Runs a command of apt, and repeats it while another program holds one of apt's locks. apt itself can wait only for
# that of dpkg, and not for those of its lists and downloads.
with_apt_lock() {
  local deadline=$((SECONDS + 60 * APT_WAIT_MINUTES)) errors status has_said=false
  while true; do
    status=0
    { errors=$(LC_ALL=C "$@" 2>&1 >&3) || status=$?; } 3>&1
    if ((status == 0 || SECONDS >= deadline)) || [[ $errors != *"Could not get lock"* ]]; then
      [[ -z $errors ]] || printf '%s\n' "$errors" >&2
      return "$status"
    fi
    $has_said || say "waiting for another program that uses apt, for up to $APT_WAIT_MINUTES minutes: ${errors%%$'\n'*}"
    has_said=true
    sleep 2
  done
}

# Returns whether bindgen will find both libclang and its headers.
libclang_is_complete() {
  [[ -n ${LIBCLANG_PATH:-} ]] && return 0
  any_file /usr/lib/llvm-*/lib/libclang*.so* /usr/lib/*/libclang*.so* /usr/lib64/libclang*.so* &&
    any_file /usr/lib/llvm-*/lib/clang/*/include/stddef.h /usr/lib/clang/*/include/stddef.h
}

# Returns whether one of these files exists. A pattern without a match arrives as it is.
any_file() {
  local path
  for path in "$@"; do
    [[ -e $path ]] && return 0
  done
  return 1
}
