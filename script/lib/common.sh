# shellcheck shell=bash
# Paths, messages, and calls of cargo. Source this file; do not run it.

# With it, `cd` would search other directories, and print the one that it finds.
unset CDPATH

# The checkout. Scripts keep the caller's working directory, because their arguments may have relative paths.
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

# Files that take long to make. They are outside the checkout, so that a new clone finds them.
# shellcheck disable=SC2034 # used by the files that source this one
CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/capstan"

# rustup changes PATH in login shells only.
command -v cargo >/dev/null 2>&1 || PATH=$PATH:$HOME/.cargo/bin
# Debian gives these only to root, but other users can run `mkfs.ext4` or `ip` too.
[[ :$PATH: == *:/usr/sbin:* ]] || PATH=$PATH:/usr/sbin:/sbin
# The variable replaces the flags of .cargo/config.toml.
[[ ${RUSTFLAGS-tokio_unstable} == *tokio_unstable* ]] || RUSTFLAGS+=" --cfg tokio_unstable"

# Options of cargo that select the features of the tests, so that script/dev and the tests compile each crate once.
# `--examples` builds nothing, and adds the features of dev-dependencies.
AS_IN_TESTS=(--workspace --examples)
# Options of cargo for the tests that are bound by CPU time.
# shellcheck disable=SC2034 # used by the files that source this one
OPTIMISED=(--config "$ROOT/.cargo/optimised.toml")

# Prints a message to standard error. Standard output belongs to the program that a script starts.
say() {
  printf '==> %s\n' "$*" >&2
}

die() {
  printf 'error: %s\n' "$*" >&2
  exit 1
}

# Prints the comment at the top of the script, and ends it.
print_help() {
  exec sed -n '1d; /^#/!q; s/^# \?//p' "$0"
}

# For a script without options that takes at most $1 arguments: checks its command line $2..., and handles --help.
validate_arguments() {
  local argument
  for argument in "${@:2}"; do
    case $argument in
      -h | --help) print_help ;;
      -*) die "unknown option $argument; see $0 --help" ;;
    esac
  done
  (($# - 1 <= $1)) || die "unexpected argument ${*:$1+2:1}; see $0 --help"
}

# Returns whether all these programs are in PATH.
have() {
  local program
  for program in "$@"; do
    command -v "$program" >/dev/null 2>&1 || return 1
  done
}

# Runs cargo in the checkout, because rustup reads rust-toolchain.toml from the working directory.
cargo_here() (
  cd "$ROOT" && cargo "$@"
)

# Runs cargo in the fuzzer's workspace, which has its own flags and target folder. Because a target is named, cargo
# does not use the flags for build scripts and macros.
cargo_fuzzer() {
  local target=${CARGO_TARGET_DIR:+$(target_dir)/fuzzer} host
  host=$(cd "$ROOT" && rustc -vV | sed -n 's/^host: //p')
  (cd "$ROOT/tools/fuzz/fuzzer" &&
    env --unset=RUSTFLAGS CARGO_BUILD_TARGET="$host" ${target:+CARGO_TARGET_DIR="$target"} cargo "$@")
}

# Builds `capstan` with profile $1. Further arguments go to cargo.
build_capstan() {
  local packages=(--package capstan-node)
  [[ $1 != dev ]] || packages=("${AS_IN_TESTS[@]}")
  cargo_here build --profile "$1" "${packages[@]}" --bin capstan "${@:2}"
}

# Prints the path of `capstan` as profile $1 builds it.
capstan_program() {
  printf '%s/%s/capstan\n' "$(target_dir)" "$(profile_folder "$1")"
}

# Builds the binary $1 as the tests do, and prints its path. Further arguments go to cargo.
build_for_tests() {
  cargo_here build --quiet "${AS_IN_TESTS[@]}" --bin "$@" >&2 && printf '%s/debug/%s\n' "$(target_dir)" "$1"
}

# Returns whether this is root, and may create namespaces. Docker forbids that by default.
has_namespaces() {
  ((EUID == 0)) && unshare --mount --net --pid --fork true 2>/dev/null
}

# Prints the folder that cargo builds into. The environment or a configuration file may have moved it.
target_dir() {
  cargo_here metadata --no-deps --format-version 1 | target_directory
}

# Reads the target folder from the output of `cargo metadata`.
target_directory() {
  sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p'
}

# Prints cargo's name for the folder of profile $1.
profile_folder() {
  if [[ $1 == dev ]]; then echo debug; else echo "$1"; fi
}
