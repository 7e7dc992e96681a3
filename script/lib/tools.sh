# shellcheck shell=bash
# Rust programs that checks need. They are installed into the cache. Source this file after common.sh and peers.sh.

CARGO_DENY_VERSION=0.19.0
NEXTEST_VERSION=0.9.143

# Puts this version of cargo-deny on PATH. Installs it if neither PATH nor the cache has it, or skips the check.
use_cargo_deny() {
  local folder=$CACHE/tools/cargo-deny-$CARGO_DENY_VERSION
  PATH=$folder/bin:$PATH
  [[ "$(cargo-deny --version 2>/dev/null)" != "cargo-deny $CARGO_DENY_VERSION" ]] || return 0
  [[ -n $INSTALLS_ALL ]] || skip "needs cargo-deny $CARGO_DENY_VERSION"
  if ! use_conda_package "cargo-deny=$CARGO_DENY_VERSION"; then
    say "compiling cargo-deny $CARGO_DENY_VERSION: about 2 minutes on two cores, once"
    install_tool "$folder" cargo-deny "$CARGO_DENY_VERSION"
  fi
  hash -r
}

# Puts cargo-nextest on PATH. Compiles it if neither PATH nor the cache has it.
use_nextest() {
  local folder=$CACHE/tools/cargo-nextest-$NEXTEST_VERSION
  PATH=$PATH:$folder/bin
  if ! have cargo-nextest; then
    say "compiling cargo-nextest $NEXTEST_VERSION: a few minutes on two cores, once"
    install_tool "$folder" cargo-nextest "$NEXTEST_VERSION"
  fi
}

# Installs version $3 of crate $2 into folder $1, by rename. It is not optimised, because compiling takes
# far longer than the checks.
install_tool() (
  local folder=$1 crate=$2 version=$3 scratch
  mkdir -p "$CACHE/tools"
  scratch=$(mktemp -d "$CACHE/tools/build.XXXXXX")
  # shellcheck disable=SC2064 # the folder as it is now
  trap "rm -rf '$scratch'" EXIT
  cd "$scratch" || exit
  unset RUSTFLAGS CARGO_TARGET_DIR
  export CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16
  export CARGO_PROFILE_RELEASE_DEBUG=false CARGO_PROFILE_RELEASE_STRIP=symbols
  cargo install --quiet --locked --no-default-features "$crate@$version" --root "$scratch/root" \
    --target-dir "$scratch/target" >&2 || die "could not install $crate $version"
  rm -rf "$folder"
  mv "$scratch/root" "$folder"
)
