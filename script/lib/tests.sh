# shellcheck shell=bash
# The checks of script/test, one function for each. checks.sh sources this file.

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
# The commits of the first and of the previous release. Their nodes must work beside those of today.
FIRST_RELEASE=658323e
PREVIOUS_RELEASE=abaea53a

check_deploy() {
  check_container_context
  check_firewall
}

check_tests() {
  prepare_tests
  if [[ -n $IS_CI ]]; then
    build_releases
    run_tests
  else
    run_tests -- --skip ::slow_
  fi
}

check_slow() {
  prepare_tests
  build_releases
  run_tests -- ::slow_
}

check_ui() {
  prepare_browser
  run_tests --test suite -- ui:: browser:: browsers::
}

check_installed() {
  prepare_containers
  run_tests --test suite -- installed::
}

check_compose() {
  require_namespaces
  require "to test containers" "${CONTAINER_PROGRAMS[@]}" curl
  local binary
  binary=$(build_for_tests capstan)
  "$ROOT/tools/compose/compare" "$binary"
}

# Debian 12 has only version 1 of docker-compose.
check_podman() {
  check_compose
  require "to compare with podman" "${PODMAN_PROGRAMS[@]}"
  [[ $(docker-compose version --short 2>/dev/null) == [2-9]* ]] || skip "needs a current docker-compose, such as that of conda-forge"
  "$ROOT/tools/compose/compare" podman
}

check_sim() {
  if have cargo-nextest; then
    run_tests --filterset 'package(capstan-sim-tests)'
  else
    cargo_here test --package capstan-sim-tests --no-fail-fast
  fi
}

# Arguments go to cargo. `--workspace` selects the same features each time, so nothing is compiled twice.
run_tests() {
  if have cargo-nextest; then
    cargo_here nextest run --workspace "$@"
  else
    cargo_here test --workspace --tests --no-fail-fast "$@"
  fi
}

# Tests that lack a program skip themselves.
prepare_tests() {
  provide "by many tests" curl python3 xz:xz-utils ip:iproute2 || true
  if [[ -n $INSTALLS_ALL ]]; then
    # The test of the tutorial sees only the programs of the distribution.
    PATH=/usr/bin:/usr/sbin:/bin:/sbin provide "to run the tutorial" curl jq python3 redis-server || true
    provide "to test shell completion and power cuts" zsh fish script:bsdutils mkfs.ext4:e2fsprogs || true
    ensure_glewlwyd || true
    prepare_browser
  fi
  prepare_containers
}

prepare_browser() {
  if ensure_chromium; then ensure_axe; fi
  ensure_oidc_provider || true
}

# The first test would make the images too, but might reach its time limit.
prepare_containers() {
  has_namespaces || return 0
  [[ -z $INSTALLS_ALL ]] || provide "to test containers and packages" "${CONTAINER_PROGRAMS[@]}" dpkg-shlibdeps:dpkg-dev || true
  if have "${CONTAINER_PROGRAMS[@]%:*}"; then
    use_peers
    "$ROOT/script/test-images" >/dev/null
    machine_root >/dev/null
  fi
}

# Without the binaries of the releases, their tests skip themselves.
build_releases() {
  [[ $(git -C "$ROOT" rev-parse --is-shallow-repository 2>&1) != true ]] || git -C "$ROOT" fetch --quiet --unshallow || true
  git -C "$ROOT" rev-parse --verify --quiet "$FIRST_RELEASE^{commit}" &>/dev/null || return 0
  CAPSTAN_OLD_PROGRAM=${CAPSTAN_OLD_PROGRAM:-$("$ROOT/script/old-program" "$FIRST_RELEASE")}
  CAPSTAN_PREVIOUS_PROGRAM=${CAPSTAN_PREVIOUS_PROGRAM:-$("$ROOT/script/old-program" "$PREVIOUS_RELEASE")}
  export CAPSTAN_OLD_PROGRAM CAPSTAN_PREVIOUS_PROGRAM
}

check_doctests() {
  cargo_here test --workspace --doc --no-fail-fast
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
  export CAPSTAN_PIPELINES=$INTERPRETED_FILES CAPSTAN_NEUTRAL_FILES=$NEUTRAL_FILES
  cargo_here test --no-fail-fast --config profile.dev.package.openraft.debug-assertions=true \
    --package=capstan-{model,backup,raft-store,ui}
  cargo_here test --workspace --test suite neutral_changes
}

# Each day has seeds of its own.
check_sweep() {
  run_sim sweep --from "$(date +%Y%m%d000000)" --count 1000000 --budget "$SIM_SWEEP"
  run_sim determinism --count "$SIM_TWICE"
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
  cargo_here test --workspace --lib -- storage::tests::power storage::tests::corruption
}

check_packages() {
  (check_debian_package dev)
  check_cargo_install
}

check_dist() {
  check_debian_package dist
}
