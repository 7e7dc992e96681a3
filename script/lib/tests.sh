# shellcheck shell=bash
# The checks of script/test, one function for each. checks.sh sources this file.

# How much CPU time each test of `sim` may use.
SIM_TEST_CPU_SECONDS=1200
# How long `sweep` runs random seeds.
SIM_SWEEP=1h
# How many seeds `sweep` runs twice to compare their events.
SIM_TWICE=100
# In how many seeds `bugs` looks for each planted bug.
SIM_BUG_SEEDS=300
# How long `fuzz` runs all targets together, in seconds.
FUZZ_SECONDS=1800
# How many power cuts `power` makes, and how many directories it damages in each way.
POWER_CUTS=1000
POWER_DAMAGES=200
# How many generated files `properties` compares with the reference interpreter, and runs with neutral changes.
INTERPRETED_FILES=30000
NEUTRAL_FILES=100
COMPOSE_SEQUENCES=40
# The commits of the first and of the previous release. Their nodes must work beside those of today.
FIRST_RELEASE=658323e
PREVIOUS_RELEASE=81e2d0dd
# How often `budgets` kills the leader.
FAILOVER_KILLS=100

# The programs that tests call, as `provide` takes them.
TEST_PROGRAMS=(curl jq python3 pkill:procps xz:xz-utils ip:iproute2 redis-server zsh fish script:bsdutils mkfs.ext4:e2fsprogs)
# The parts of the binaries `system`, in the filter language of nextest.
BROWSER_TESTS='test(/^(ui|browsers?)::/)'
ONLINE_TESTS='test(/^(online::|manual::slow_)/)'
FIRST_RELEASE_TESTS='test(/^cluster::upgrade::slow_nodes_of_the_first_release/)'

# Options of cargo for the checks that can use the build of script/dev. With --ci they use the optimised one, as the others do.
TEST_BUILD=()

# Installs all that the checks of --ci need. If something is missing, it ends the script before the long build.
prepare_ci() {
  local help="script/test without --ci runs on every machine" device
  has_namespaces || die "--ci needs root with the right to create namespaces; $help"
  findmnt --types cgroup2 >/dev/null || die "--ci needs a mount of cgroup v2; $help"
  for device in /dev/{fuse,loop-control,net/tun}; do
    [[ -c $device ]] || die "--ci needs $device; $help"
  done
  has_releases || die "--ci needs a git clone with the commits of the releases; $help"
  if ! { use_conda_package "$TRAEFIK" && use_conda_package "$SEAWEEDFS" && use_edge_peers && provide_test_programs &&
    provide "by --ci" "${CONTAINER_PROGRAMS[@]}" dpkg-shlibdeps:dpkg-dev podman restic pebble openssl valgrind &&
    ensure_glewlwyd && ensure_oidc_provider; }; then
    die "--ci could not install its programs: see above; $help"
  fi
  prepare_browser
  have "${CHROMIUM:-chromium}" || die "--ci needs chromium, in PATH or in \$CHROMIUM; $help"
  [[ -f $AXE ]] || die "--ci could not fetch axe-core with npm; $help"
}

# The images mostly need downloads and the disk, so they are built beside the crates.
check_build() {
  prepare_containers &
  local images=$! build=(cargo_here test "${OPTIMISED[@]}" --workspace --no-run) status=0
  # `--tests` omits the test binaries with `test = false`.
  { "${build[@]}" --tests && "${build[@]}" --test '*'; } || status=$?
  wait "$images"
  ((status == 0))
  build_previous_release
}

# Cargo runs one test binary after the other, so simulations and real nodes never compete.
check_quick() {
  cargo_here test "${TEST_BUILD[@]}" --tests --no-fail-fast -- --quiet
}

check_slow() {
  provide_test_programs || true
  run_tests "${TEST_BUILD[@]}" --run-ignored only
}

# At idle priority, a simulation may get no core for many minutes. So its CPU time tells whether it hangs.
check_sim() {
  local limit="target.'cfg(unix)'.runner = ['prlimit', '--core=0', '--cpu=$SIM_TEST_CPU_SECONDS']"
  run_tests "${OPTIMISED[@]}" --config "$limit" --profile sim --workspace --test simulations
}

# These are the members of the workspace that are not default members.
check_tools() {
  local tools
  tools=$(cargo_here tree --depth 0 --prefix none | awk 'NF { printf " - package(=%s)", $1 }')
  run_tests "${TEST_BUILD[@]}" --workspace --filterset "all()$tools"
}

check_system() {
  prepare_containers
  ensure_glewlwyd || true
  ensure_oidc_provider || true
  build_previous_release
  CAPSTAN_SIM=$(build_for_tests sim "${OPTIMISED[@]}")
  export CAPSTAN_SIM
  run_system_tests "not ($BROWSER_TESTS or $ONLINE_TESTS or $FIRST_RELEASE_TESTS)"
}

check_oldest() {
  has_releases || skip "needs the history of a clone"
  provide_test_programs || true
  CAPSTAN_OLD_PROGRAM=${CAPSTAN_OLD_PROGRAM:-$("$ROOT/script/old-program" "$FIRST_RELEASE")}
  export CAPSTAN_OLD_PROGRAM
  run_system_tests "$FIRST_RELEASE_TESTS"
}

check_ui() {
  provide_test_programs || true
  prepare_browser
  run_system_tests "$BROWSER_TESTS"
}

check_online() {
  prepare_containers
  use_edge_peers || true
  use_monitoring_peers || true
  CAPSTAN_CURRENT_RESTIC=$(current_restic || true) run_system_tests "$ONLINE_TESTS"
}

# CI runs `faults` with a current restic, and this with that of Debian.
check_restores() {
  require_namespaces
  local tests=$ROOT/node/tests/installed/backups seed=$RANDOM
  CAPSTAN_BIN=$(build_for_tests capstan "${OPTIMISED[@]}")
  export CAPSTAN_BIN
  "$ROOT/script/cluster" "$tests/faults"
  say "sequences with the seeds $seed and $((seed + 1))"
  "$ROOT/script/cluster" --disk 2G "$tests/sequences" "$seed" 30
  "$ROOT/script/cluster" --disk 2G --xfs "$tests/sequences" "$((seed + 1))" 30
}

check_installed() {
  require_namespaces
  prepare_containers
  build_previous_release
  cargo_here test "${OPTIMISED[@]}" --test installed -- "${ROWS-}"
}

check_outages() {
  require_namespaces
  "$ROOT/script/cluster" --disk 1G "$ROOT/node/tests/installed/staying-up"
}

check_deploy() {
  check_container_context
  check_firewall
  require "to test the scripts" apt-get:apt python3
  "$ROOT/script/lib/apt-lock-test"
}

check_compose() {
  require_namespaces
  require "to test containers" "${CONTAINER_PROGRAMS[@]}" curl jq
  local binary
  binary=$(build_for_tests capstan "${OPTIMISED[@]}")
  "$ROOT/tools/compose/compare" "$binary"
  run_sequences "$binary" data 1 2 12
  run_sequences "$binary" releases 1 1 12
}

# Runs tools/sequences on the engine $1. The output of the commands is shown only after a failure.
run_sequences() {
  local log
  cargo_here build --quiet --package capstan-sequences
  log=$(target_dir)/sequences.log
  "$ROOT/tools/compose/compare" "$1" run "$(target_dir)/debug/sequences" "${@:2}" 2>"$log" || die "$(tail -n 100 "$log")"
}

# Debian 12 has only version 1 of docker-compose. docs/reference/compose.md names the versions.
check_docker() {
  require_namespaces
  require "to compare with Docker" "${CONTAINER_PROGRAMS[@]}" curl jq dockerd:docker.io iptables
  use_conda_package docker-compose=5.5.1 || skip "needs docker-compose from conda-forge"
  "$ROOT/tools/compose/compare" docker
  local engine
  for engine in docker "$(build_for_tests capstan "${OPTIMISED[@]}")"; do
    run_sequences "$engine" data "$(date +%Y%m%d00)" "$COMPOSE_SEQUENCES" 25
  done
  run_sequences "$engine" releases "$(date +%Y%m%d00)" "$COMPOSE_SEQUENCES" 25
}

# Arguments go to nextest, which gives each test a process and a time limit.
run_tests() {
  use_nextest
  cargo_here nextest run "$@"
}

run_system_tests() {
  run_tests "${OPTIMISED[@]}" --profile system --test system --filterset "$1"
}

# The test of the tutorial sees only the programs of the distribution.
provide_test_programs() {
  PATH=/usr/bin:/usr/sbin:/bin:/sbin provide "by the tests" "${TEST_PROGRAMS[@]}"
}

prepare_browser() {
  if ensure_chromium; then ensure_axe; fi
  ensure_oidc_provider || true
}

# The first test would make the images too, but might reach its time limit.
prepare_containers() {
  provide_test_programs || true
  has_namespaces || return 0
  provide "to test containers and packages" "${CONTAINER_PROGRAMS[@]}" dpkg-shlibdeps:dpkg-dev || true
  if have "${CONTAINER_PROGRAMS[@]%:*}"; then
    use_peers
    "$ROOT/script/test-images" >/dev/null
    machine_root >/dev/null
  fi
}

has_releases() {
  [[ $(git -C "$ROOT" rev-parse --is-shallow-repository 2>&1) != true ]] || git -C "$ROOT" fetch --quiet --unshallow || true
  git -C "$ROOT" rev-parse --verify --quiet "$FIRST_RELEASE^{commit}" &>/dev/null
}

# Without this binary, its tests skip themselves.
build_previous_release() {
  has_releases || return 0
  CAPSTAN_PREVIOUS_PROGRAM=${CAPSTAN_PREVIOUS_PROGRAM:-$("$ROOT/script/old-program" "$PREVIOUS_RELEASE")}
  export CAPSTAN_PREVIOUS_PROGRAM
}

check_doctests() {
  cargo_here test "${TEST_BUILD[@]}" --workspace --doc --no-fail-fast
}

check_counts() {
  require "to count instructions" valgrind
  CAPSTAN_SIM_PROFILE=dev "$ROOT/script/sim" instructions
}

# Each day has a seed of its own. The assertions of openraft are too slow for the simulator, but not for these tests.
check_properties() {
  PROPTEST_RNG_SEED=$(date +%Y%m%d)
  export PROPTEST_RNG_SEED
  echo "PROPTEST_RNG_SEED=$PROPTEST_RNG_SEED"
  export CAPSTAN_SEQUENCES=5000 CAPSTAN_PIPELINES=$INTERPRETED_FILES CAPSTAN_NEUTRAL_FILES=$NEUTRAL_FILES
  cargo_here test --no-fail-fast --config profile.dev.package.openraft.debug-assertions=true \
    --package=capstan-{model,backup,compose,raft-store,ui} -- --include-ignored
  cargo_here test "${OPTIMISED[@]}" --test system neutral_changes
}

# Each day has seeds of its own.
check_sweep() {
  run_sim sweep --from "$(date +%Y%m%d000000)" --count 1000000 --budget "$SIM_SWEEP"
  run_sim determinism --count "$SIM_TWICE"
}

# Each of these benchmarks fails if it exceeds its time budget.
check_budgets() {
  cargo_here build --release --package capstan-node --package capstan-bench
  "$(target_dir)/release/bench" failover --kills "$FAILOVER_KILLS" --writers 64
  "$(target_dir)/release/bench" members
}

check_workers() {
  run_sim --schedule "$ROOT/sim-tests/plans/thousand-workers.ron"
}

check_bugs() {
  run_sim mutants --count "$SIM_BUG_SEEDS" --until-caught 1
}

run_sim() {
  CAPSTAN_SIM_PROFILE=release "$ROOT/script/sim" "$@"
}

check_fuzz() {
  cargo_fuzzer clippy --release -- -D warnings
  "$ROOT/script/fuzz" all "$FUZZ_SECONDS"
}

check_power() {
  export CAPSTAN_POWER_CUTS=$POWER_CUTS CAPSTAN_DAMAGES=$POWER_DAMAGES
  cargo_here test --lib -- --include-ignored storage::tests::power storage::tests::corruption
}

check_packages() {
  (check_debian_package dev)
  check_cargo_install
}

check_dist() {
  check_debian_package dist
}
