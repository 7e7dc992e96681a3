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

  install_packages "to build RocksDB and its bindings" "${missing[@]}"
}

# Installs Chromium if there is none. $CHROMIUM may name one that is not in PATH.
ensure_chromium() {
  [[ -n ${CHROMIUM:-} ]] || have chromium || install_packages "to test pages in a browser" chromium
}

# Puts axe-core into the cache, where the tests in Chromium look for it. It comes from npm's registry.
ensure_axe() {
  local version=4.14.1 sha256=29348999450cdf2849a8e70b7912fc2da85a849da39c0d0d5394f51d4a9ed95c
  local script=$CACHE/tools/axe-core/axe.min.js scratch
  [[ -f $script && $(sha256sum <"$script") == "$sha256 "* ]] && return 0

  have npm || install_packages "to fetch axe-core, which checks the accessibility of pages" npm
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

# Installs Debian packages: all arguments after $1, which says why, such as "to build RocksDB".
install_packages() {
  local purpose=$1 as_root=()
  shift
  have apt-get || die "these Debian packages are needed $purpose, and this machine has no apt-get: $*
  install the same software, then run this again"

  if ((EUID != 0)); then
    have sudo || die "these packages are needed $purpose, and only root can install them: $*
  as root, run: apt-get update && apt-get install --no-install-recommends $*"
    as_root=(sudo)
  fi

  say "installing Debian packages needed $purpose: $*"
  "${as_root[@]}" apt-get update -qq >&2 || say "apt-get update failed; using the old package lists"
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive \
    apt-get install -y -qq --no-install-recommends "$@" >&2 ||
    die "could not install $*; install them by hand, then run this again"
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
