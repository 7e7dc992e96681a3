# shellcheck shell=bash
# Builds RocksDB once per version, and keeps it outside the checkout. Source this file after common.sh.
#
# All profiles, clones and CI runs on a machine then link the same static library. librocksdb-sys does so
# instead of building its own if ROCKSDB_STATIC and ROCKSDB_LIB_DIR are set. Plain `cargo build` works without
# them, and compiles RocksDB for each target folder and profile. docs/design/adr/0002-build-and-cache.md has the
# reasons and times.

# How many sources are compiled as one file. Compiling the shared headers takes most of the time of a small
# source. With larger groups one core would wait for the other at the end.
ROCKSDB_GROUP=48
# The optimisation level of the compiler. Level 1 takes two thirds of the time of level 2, which packages
# have.
ROCKSDB_OPTIMISED=${ROCKSDB_OPTIMISED:-1}

# Exports ROCKSDB_STATIC and ROCKSDB_LIB_DIR. Builds the library if the cache does not have it. Keeps a
# ROCKSDB_LIB_DIR that is already set.
use_cached_rocksdb() {
  if [[ -z ${ROCKSDB_LIB_DIR:-} ]]; then
    local folder
    folder=$CACHE/rocksdb/$(rocksdb_key)
    if [[ ! -f $folder/librocksdb.a ]]; then
      build_rocksdb "$folder"
    fi
    ROCKSDB_LIB_DIR=$folder
  fi
  export ROCKSDB_STATIC=1 ROCKSDB_LIB_DIR
}

# Prints a name for everything that changes the library: version, compression, target, compiler, optimisation.
rocksdb_key() {
  local version features target compiler
  version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' "$ROOT/Cargo.lock")
  features=$(rocksdb_dependency | grep -oE '"(lz4|zstd|snappy|zlib|bzip2)"' | tr -d '"' | paste -sd-)
  target=$(cd "$ROOT" && rustc -vV | sed -n 's/^host: //p')
  compiler=$(compiler_name)
  [[ -n $version && -n $features && -n $target ]] || die "Cargo.lock or Cargo.toml does not name a version and features of RocksDB"
  printf '%s-%s-%s-%s-O%s\n' "$version" "$features" "$target" "$compiler" "$ROCKSDB_OPTIMISED"
}

rocksdb_dependency() {
  grep '^rocksdb = ' "$ROOT/Cargo.toml"
}

compiler_name() {
  local cxx=${CXX:-c++} family=gcc major
  "$cxx" --version | grep -qi clang && family=clang
  major=$("$cxx" -dumpversion | cut -d. -f1)
  printf '%s%s\n' "$family" "$major"
}

# Builds the library into folder $1. A second build at the same time waits for the first and uses its result.
# The library is renamed into place, so an interrupted build leaves no broken library.
build_rocksdb() (
  local folder=$1
  mkdir -p "$CACHE/rocksdb"
  exec 9>"$CACHE/rocksdb/lock"
  if ! flock --nonblock 9; then
    say "waiting for another build of RocksDB on this machine"
    flock 9
  fi
  [[ -f $folder/librocksdb.a ]] && return 0

  say "building RocksDB: about 5 minutes on two cores, once; later builds use $folder"
  rm -rf "$CACHE"/rocksdb/build.* # of killed builds; the lock proves that none is running
  local scratch
  scratch=$(mktemp -d "$CACHE/rocksdb/build.XXXXXX")
  # shellcheck disable=SC2064 # the folder as it is now
  trap "rm -rf '$scratch'" EXIT
  write_rocksdb_crate "$scratch"

  # The caller's flags must not get into a library that other builds use. The target folder is that of the
  # checkout, so that cargo compiles the dependencies of RocksDB's crate once.
  local started=$SECONDS target built
  target=$(target_dir)
  cd "$scratch" || exit
  unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS CARGO_BUILD_TARGET ROCKSDB_STATIC
  group_rocksdb_sources
  built=$(CARGO_TARGET_DIR=$target cargo build --release --quiet --message-format=json |
    sed -n 's/.*"out_dir":"\([^"]*\/librocksdb-sys-[^"]*\)".*/\1/p')
  [[ -n $built ]] || die "RocksDB did not build: see the message above"
  [[ -f $built/librocksdb.a ]] || die "the build of RocksDB left no librocksdb.a in $built; check for a change in librocksdb-sys"
  mkdir -p "$folder"
  mv "$built/librocksdb.a" "$folder/librocksdb.a.new"
  mv "$folder/librocksdb.a.new" "$folder/librocksdb.a"
  say "RocksDB built in $(((SECONDS - started) / 60)) min $(((SECONDS - started) % 60)) s"
)

# Writes an empty crate into folder $1 that depends on RocksDB. It has the lock file and the release profile
# of this workspace.
write_rocksdb_crate() {
  mkdir -p "$1/src"
  : >"$1/src/lib.rs"
  cp "$ROOT/Cargo.lock" "$ROOT/rust-toolchain.toml" "$1/"
  {
    printf '[package]\nname = "rocksdb-cache"\nversion = "0.0.0"\nedition = "2024"\n\n[dependencies]\n'
    rocksdb_dependency
    printf '\n[workspace]\n\n'
    sed -n '/^\[profile.release\]/,/^$/p' "$ROOT/Cargo.toml"
    printf '[profile.release.package.librocksdb-sys]\nopt-level = %s\ndebug = false\n' "$ROCKSDB_OPTIMISED"
  } >"$1/Cargo.toml"
}

# Makes the crate in the working directory use a copy of librocksdb-sys. Only the list of sources differs:
# each file in it includes a group of RocksDB's sources. build_version.cc is in no group, because the build
# script of the crate writes it anew.
group_rocksdb_sources() {
  local manifest sources
  manifest=$(cargo metadata --format-version 1 | grep -o '"manifest_path":"[^"]*/librocksdb-sys-[^"]*"' | head -n 1 | cut -d'"' -f4)
  [[ -f $manifest ]] || die "cargo metadata does not name the folder of librocksdb-sys"
  cp -r "$(dirname "$manifest")" librocksdb-sys
  sources=librocksdb-sys/rocksdb_lib_sources.txt

  mkdir librocksdb-sys/rocksdb/group
  grep -v '^util/build_version.cc$' "$sources" |
    split --lines="$ROCKSDB_GROUP" --numeric-suffixes --additional-suffix=.cc - librocksdb-sys/rocksdb/group/
  sed --in-place 's/.*/#include "&"/' librocksdb-sys/rocksdb/group/*.cc
  (cd librocksdb-sys/rocksdb && printf '%s\n' group/*.cc) >"$sources"
  printf '\n[patch.crates-io]\nlibrocksdb-sys = { path = "librocksdb-sys" }\n' >>Cargo.toml
}
