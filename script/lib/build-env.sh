# shellcheck shell=bash
# Prepares a build: installs missing system packages, and finds or builds RocksDB. Source this file before
# calling cargo.

LIB=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=script/lib/common.sh
source "$LIB/common.sh"
# shellcheck source=script/lib/kept-build.sh
source "$LIB/kept-build.sh"
# shellcheck source=script/lib/deps.sh
source "$LIB/deps.sh"
# shellcheck source=script/lib/rocksdb.sh
source "$LIB/rocksdb.sh"

# Prints how many compilers may run at once: one for each core, and for each 2 GiB of memory.
compilers_max() {
  local bytes limit
  bytes=$(($(getconf _PHYS_PAGES) * $(getconf PAGE_SIZE)))
  # The limit of a container, in either version of cgroups.
  limit=$(cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || true)
  if [[ $limit =~ ^[0-9]+$ ]] && ((limit < bytes)); then bytes=$limit; fi
  printf '%s\n' "$(nproc)" $((1 + (bytes - (1 << 30)) / (2 << 30))) | sort -n | head -n 1
}

if [[ -z ${CARGO_BUILD_JOBS-} ]] && (($(compilers_max) < $(nproc))); then
  CARGO_BUILD_JOBS=$(compilers_max)
  export CARGO_BUILD_JOBS
fi
ensure_system_packages
use_cached_rocksdb
