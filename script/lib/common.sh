# shellcheck shell=bash
# Paths, messages, and cargo for each workspace. Source this file; do not run it.

# The checkout. Scripts keep the caller's working directory, because their arguments may have relative paths.
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)

# Files that take long to make. They are outside the checkout, so that a new clone finds them.
# shellcheck disable=SC2034 # used by the files that source this one
CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/capstan"

# rustup changes PATH in login shells only.
command -v cargo >/dev/null 2>&1 || PATH=$PATH:$HOME/.cargo/bin

# Prints a message to standard error. Standard output belongs to the program that a script starts.
say() {
  printf '==> %s\n' "$*" >&2
}

die() {
  printf 'error: %s\n' "$*" >&2
  exit 1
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

# Runs cargo in the simulator's workspace. Cargo reads the flags in its .cargo/config.toml only from there,
# and ignores them if RUSTFLAGS is set. Other flags mean other artefacts, so it has its own target folder.
cargo_sim() {
  local target=${CARGO_TARGET_DIR:+$(target_dir)/sim-tests}
  (cd "$ROOT/sim-tests" && env --unset=RUSTFLAGS ${target:+CARGO_TARGET_DIR="$target"} cargo "$@")
}

# Runs cargo in the fuzzer's workspace, for the same reasons. Because a target is named, cargo does not use
# the flags for build scripts and macros.
cargo_fuzzer() {
  local target=${CARGO_TARGET_DIR:+$(target_dir)/fuzzer} host
  host=$(cd "$ROOT" && rustc -vV | sed -n 's/^host: //p')
  (cd "$ROOT/tools/fuzz/fuzzer" &&
    env --unset=RUSTFLAGS CARGO_BUILD_TARGET="$host" ${target:+CARGO_TARGET_DIR="$target"} cargo "$@")
}

# Builds `capstan` with profile $1. Further arguments go to cargo.
build_capstan() {
  local packages=(--package capstan-node)
  # Tests need more features of some dependencies. These options select the same features, so that a debug
  # build and the tests compile each crate once.
  [[ $1 == dev ]] && packages=(--workspace --examples)
  if [[ $* == release && $(target_dir) == "$ROOT/target" ]]; then
    build_with_kept
  else
    cargo_here build --profile "$1" "${packages[@]}" --bin capstan "${@:2}"
  fi
}

# Prints the path of `capstan` as profile $1 builds it.
capstan_program() {
  printf '%s/%s/capstan\n' "$(target_dir)" "$(profile_folder "$1")"
}

# Builds the simulator with profile $1, with the features that its tests need.
build_sim() {
  cargo_sim build --quiet --profile "$1" --examples --bin sim
}

# Prints the path of the simulator as profile $1 builds it.
sim_program() {
  printf '%s/%s/sim\n' "$(cargo_sim metadata --no-deps --format-version 1 | target_directory)" "$(profile_folder "$1")"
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
