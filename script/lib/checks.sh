# shellcheck shell=bash
# The checks of script/test, one function for each. Source this file after build-env.sh and tools.sh.

# shellcheck source=script/lib/deploy.sh
source "$ROOT/script/lib/deploy.sh"
# shellcheck source=script/lib/openapi.sh
source "$ROOT/script/lib/openapi.sh"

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
# The commits of the first and of the previous release. Their nodes must work beside those of today.
FIRST_RELEASE=658323e
PREVIOUS_RELEASE=a9295d62

check_lock() {
  cargo_here metadata --locked --format-version 1 >/dev/null
  cargo_sim metadata --locked --format-version 1 >/dev/null
  cargo_fuzzer metadata --locked --format-version 1 >/dev/null
}

check_fmt() {
  cargo_here fmt --all --check
  cargo_sim fmt --check
  cargo_fuzzer fmt --check
}

check_scripts() {
  have shellcheck || install_packages "to check the scripts" shellcheck
  local scripts
  mapfile -t scripts < <(cd "$ROOT" && grep -rlIE --exclude-dir={target,.git} --exclude='*.md' '^(#!/.*sh|# shellcheck shell=bash)$' .)
  (cd "$ROOT" && shellcheck --external-sources "${scripts[@]}")

  { have pyflakes3 && have mypy; } || install_packages "to check the Python scripts" pyflakes3 mypy
  mapfile -t scripts < <(find "$ROOT/tools" -name target -prune -o -name '*.py' -print)
  pyflakes3 "${scripts[@]}"
  # Their libraries are optional, and so may be missing.
  mypy --cache-dir /dev/null --strict --ignore-missing-imports --allow-untyped-decorators "${scripts[@]}"
}

# Debian's packages belong to its own Python, which may not be the first in PATH.
check_links() {
  /usr/bin/python3 -c 'import markdown_it' 2>/dev/null || install_packages "to check the links" python3-markdown-it
  /usr/bin/python3 "$ROOT/tools/check-links.py"
}

check_deploy() {
  check_container_context
  check_firewall
}

check_deny() {
  use_cargo_deny
  deny_all licenses bans sources
  if fetch_advisories; then
    deny_all advisories
  else
    echo
    echo "***************************************************************************************"
    echo "  Known vulnerabilities were NOT CHECKED: the advisory database could not be fetched."
    echo "***************************************************************************************"
  fi
}

# Runs these checks of cargo-deny on all three workspaces.
deny_all() {
  local manifest
  for manifest in "$ROOT/Cargo.toml" "$ROOT/sim-tests/Cargo.toml" "$ROOT/tools/fuzz/fuzzer/Cargo.toml"; do
    echo "$manifest: $*"
    cargo-deny --manifest-path "$manifest" --workspace --log-level error --config "$ROOT/deny.toml" check "$@"
  done
}

fetch_advisories() {
  (cd "$ROOT" && timeout 60 cargo-deny --log-level off --config "$ROOT/deny.toml" fetch db) >/dev/null 2>&1
}

# `fuzz` lints the workspace of the fuzzer, because its compiler flags mean another build of all crates.
check_clippy() {
  cargo_here clippy --workspace --all-targets -- -D warnings
  cargo_sim clippy --release --all-targets -- -D warnings
}

# These pages are for people who work on the crates, so they have private items, and links to them.
# `--examples` selects the features of the tests, whose dependencies `clippy` has checked.
check_docs() {
  export RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links"
  cargo_here doc --workspace --no-deps --document-private-items --lib --bins --examples
}

check_tests() {
  run_tests "${TEST_PROFILE:-quick}"
}

check_slow() {
  run_tests slow
}

# Runs the tests of a profile in .config/nextest.toml. Without nextest, it runs all tests. Only
# `--ci` builds the binaries of old releases, because that takes minutes.
run_tests() {
  ensure_chromium
  ensure_axe
  have xz || install_packages "to unpack old data directories" xz-utils
  have zsh fish || install_packages "to check the scripts for shell completion" zsh fish
  have ip script || install_packages "to test in network namespaces" iproute2 bsdutils
  ensure_tutorial_packages
  have mkfs.ext4 || install_packages "to cut the power of a file system" e2fsprogs
  # Without these rights, the tests of containers are skipped.
  if ((EUID == 0)) && unshare --mount true 2>/dev/null; then
    ensure_container_packages
    "$ROOT/script/test-images" >/dev/null
  fi
  if [[ ${CAPSTAN_OLD_PROGRAM-} == required ]]; then
    [[ $(git -C "$ROOT" rev-parse --is-shallow-repository) == false ]] || git -C "$ROOT" fetch --quiet --unshallow || true
    if git -C "$ROOT" rev-parse --verify --quiet "$FIRST_RELEASE^{commit}" >/dev/null; then
      CAPSTAN_OLD_PROGRAM=$("$ROOT/script/old-program" "$FIRST_RELEASE")
      CAPSTAN_PREVIOUS_PROGRAM=$("$ROOT/script/old-program" "$PREVIOUS_RELEASE")
      export CAPSTAN_OLD_PROGRAM CAPSTAN_PREVIOUS_PROGRAM
    else
      unset CAPSTAN_OLD_PROGRAM
      say "this clone lacks the commit of the first release, so upgrades cannot be tested"
    fi
  fi
  if have cargo-nextest; then
    cargo_here nextest run --workspace --profile "$1"
  elif [[ $1 != slow ]]; then
    cargo_here test --workspace --all-targets --no-fail-fast
  else
    die "only cargo-nextest can select the slow tests: install it, or run script/test tests, which runs them all"
  fi
}

# The part of `tests` that runs in Chromium.
check_ui() {
  ensure_chromium
  ensure_axe
  if have cargo-nextest; then
    cargo_here nextest run --workspace --test suite --filterset 'test(/^(ui|browsers?)::/)'
  else
    cargo_here test --workspace --test suite -- ui:: browser:: browsers::
  fi
}

check_doctests() {
  cargo_here test --workspace --doc --no-fail-fast
}

# Unit tests compile the simulator's library a second time. They are too short to pay for the optimiser.
check_sim() {
  cargo_sim test --release --no-fail-fast --test suite --bins
  cargo_sim test --release --no-fail-fast --lib --config profile.release.package.capstan-sim-tests.opt-level=0
}

check_counts() {
  have valgrind || install_packages "to count instructions" valgrind
  build_sim release
  local program
  program=$(sim_program release)
  # Valgrind reads all debug information of a program before it starts it.
  strip --strip-debug -o "$program-to-count" "$program"
  "$program-to-count" instructions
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
  build_sim release
  "$(sim_program release)" "$@"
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
  check_debian_package dev
  check_cargo_install
}

check_dist() {
  check_debian_package dist
}

# Runs these checks with a headline for each, and names those that failed. The last line is for people and for
# CI: "N passed, N failed".
run_checks() {
  local name status started failed=()
  output=$(mktemp)
  # Tests that cannot run add a line: their name, a tab, and the reason.
  SKIPPED_TESTS_FILE=$(mktemp)
  export SKIPPED_TESTS_FILE
  trap 'rm -f "$output" "$SKIPPED_TESTS_FILE"' EXIT

  for name in "$@"; do
    printf '\n==> %s\n' "$name"
    started=$SECONDS
    # Bash ignores errexit in a condition, so the subshell stands alone.
    set +e
    (
      set -e
      "check_$name"
    ) 2>&1 | tee -a "$output"
    status=${PIPESTATUS[0]}
    set -e
    if ((status == 0)); then
      printf '==> %s passed in %s\n' "$name" "$(minutes $((SECONDS - started)))"
    else
      printf '==> %s FAILED after %s\n' "$name" "$(minutes $((SECONDS - started)))"
      failed+=("$name")
    fi
  done

  if [[ -s $SKIPPED_TESTS_FILE ]]; then
    printf '\n==> these tests cannot run on this machine\n'
    sort --unique "$SKIPPED_TESTS_FILE"
    [[ -z ${NO_SKIPS-} ]] || failed+=(skipped-tests)
  fi

  printf '\n==> %s\n' "all checks took $(minutes "$SECONDS")"
  if ((${#failed[@]})); then
    printf 'tests: %s; checks that failed: %s\n' "$(count_tests "$output")" "${failed[*]}"
    return 1
  fi
  printf 'tests: %s; all %s checks passed\n' "$(count_tests "$output")" "$#"
}

# Adds up the summaries of cargo test and cargo nextest in file $1. They count a test that could not run as
# passed.
count_tests() {
  local not_run
  not_run=$(cut -f1 "$SKIPPED_TESTS_FILE" | sort --unique | wc -l)
  sed 's/\x1b\[[0-9;]*m//g' "$1" | grep -E '^test result:|^ *Summary \[' |
    grep -oE '[0-9]+ (passed|failed|timed out|skipped|ignored)' |
    awk -v not_run="$not_run" '$2 == "passed" { passed += $1 }
         $2 == "failed" || $2 == "timed" { failed += $1 }
         $2 == "skipped" || $2 == "ignored" { skipped += $1 }
         END { printf "%d passed, %d failed, %d skipped\n", passed - not_run, failed, skipped + not_run }'
}

minutes() {
  printf '%d min %02d s' $(($1 / 60)) $(($1 % 60))
}
