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
# The sources of features that Capstan does not use, such as transactions. The linker drops their callers too, and would
# name a missing function. Packages have all sources, because their instrumented build may keep those callers.
ROCKSDB_UNUSED='^(tools/|test_util/transaction|utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror|fault_injection'
ROCKSDB_UNUSED+='|option_change|persistent_cache|secondary_index|simulator_cache|sorted_run|transactions/[^s]))'
# The flags that the build script of this version of librocksdb-sys uses on Linux, without its warnings. That script
# would first compile bindgen, lz4 and zstd, which the workspace compiles again.
ROCKSDB_FLAGS_OF=0.19.0+11.8.1
ROCKSDB_FLAGS=(-std=c++20 -w -fPIC -ffunction-sections -fdata-sections -include cstdint
  -D{LZ4,ZSTD,NDEBUG,HAVE_ALIGNED_NEW,HAVE_UINT128_EXTENSION,OS_LINUX}
  -DROCKSDB_{PLATFORM_POSIX,LIB_IO_POSIX} -DROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)

# Exports ROCKSDB_STATIC and ROCKSDB_LIB_DIR. Builds the library if the cache does not have it. Keeps a
# ROCKSDB_LIB_DIR of the user, but not that of a calling script, which may have another optimisation level.
use_cached_rocksdb() {
  if [[ -z ${ROCKSDB_LIB_DIR:-} || $ROCKSDB_LIB_DIR == "$CACHE"/rocksdb/* ]]; then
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
  [[ $version-$features == "$ROCKSDB_FLAGS_OF-lz4-zstd" ]] ||
    die "RocksDB has another version or other features: update the flags in script/lib/rocksdb.sh"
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

  local started=$SECONDS crate flags
  cargo_here metadata --quiet --format-version 1 --filter-platform host-tuple >"$scratch/crates"
  cd "$scratch" || exit
  crate=$(crate_folder librocksdb-sys)
  flags=("${ROCKSDB_FLAGS[@]}" "-O$ROCKSDB_OPTIMISED" "-I$crate/rocksdb"{/include,,/third-party/gtest-1.8.1/fused-src}
    "-I$(crate_folder lz4-sys)/liblz4/lib" "-I$(crate_folder zstd-sys)/zstd/lib")
  # The crate has its own build_version.cc.
  local omitted=build_version
  ((ROCKSDB_OPTIMISED > 1)) || omitted+="|$ROCKSDB_UNUSED"
  grep -vE "$omitted" "$crate/rocksdb_lib_sources.txt" | sed 's/.*/#include "&"/' |
    split --lines="$ROCKSDB_GROUP" --numeric-suffixes --additional-suffix=.cc - group-
  printf '%s\0' group-*.cc "$crate/build_version.cc" |
    xargs --null --max-args=1 --max-procs="$(compilers_max)" "${CXX:-c++}" "${flags[@]}" -c >&2 ||
    die "RocksDB did not build: see the message above"
  ar crs librocksdb.a ./*.o
  mkdir -p "$folder"
  mv librocksdb.a "$folder/"
  say "RocksDB built in $(((SECONDS - started) / 60)) min $(((SECONDS - started) % 60)) s"
)

# Prints the folder of the crate $1, from the output of `cargo metadata` in the file `crates`.
crate_folder() {
  grep -oP '"manifest_path":"\K[^"]*/'"$1"'(-[0-9][^"/]*)?(?=/Cargo.toml")' crates ||
    die "cargo metadata does not name the folder of $1"
}
