# shellcheck shell=bash
# Runs the checks of script/test and script/lint, and counts their results. Source this file after common.sh.

# shellcheck source=script/lib/deps.sh
source "$ROOT/script/lib/deps.sh"
# shellcheck source=script/lib/deploy.sh
source "$ROOT/script/lib/deploy.sh"
# shellcheck source=script/lib/idle.sh
source "$ROOT/script/lib/idle.sh"
# shellcheck source=script/lib/lints.sh
source "$ROOT/script/lib/lints.sh"
# shellcheck source=script/lib/openapi.sh
source "$ROOT/script/lib/openapi.sh"
# shellcheck source=script/lib/peers.sh
source "$ROOT/script/lib/peers.sh"
# shellcheck source=script/lib/tests.sh
source "$ROOT/script/lib/tests.sh"
# shellcheck source=script/lib/tools.sh
source "$ROOT/script/lib/tools.sh"

# Set by `--ci`, with which a skip is a failure.
IS_CI=
# Whether checks install the programs that only few tests need.
INSTALLS_ALL=
# The checks to run.
CHECKS=()
# Those of them that start at idle priority once the check `build` has passed. None of them has nodes that could time out.
IDLE_CHECKS=()
# A paragraph for the end of the output.
CLOSING_NOTE=

# Reads the command line into the variables above.
read_arguments() {
  local argument
  for argument in "$@"; do
    if [[ $argument == --ci ]]; then
      IS_CI=1
    else
      validate_arguments 1 "$argument"
      # The help of the script lists its checks.
      grep -qE "^#   ${argument//[^a-z]/_}  " "$0" || die "unknown check $argument; $0 --help lists them"
      CHECKS+=("$argument")
    fi
    INSTALLS_ALL=1
  done
  # Isolated work runs the binary, and reads the files of tests.
  umask 022
}

# Ends the current check, and counts it as skipped for the reason $1.
skip() {
  printf 'check %s\t%s\n' "$CHECK" "$1" >>"$SKIPPED_TESTS_FILE"
  exit 0
}

# Skips the current check unless it has its programs. The arguments are those of `provide`.
require() {
  local entries=("${@:2}")
  [[ -z $INSTALLS_ALL ]] || provide "$@" || true
  have "${entries[@]%:*}" || skip "needs the programs ${entries[*]%:*}"
}

require_namespaces() {
  has_namespaces || skip "needs root with namespaces"
}

# Runs $CHECKS with a headline for each, and names those that failed. The last line is for people and for
# CI: "N passed, N failed, N skipped".
run_checks() {
  local CHECK status started result passed=0 failed=()
  # shellcheck source=script/lib/build-env.sh
  source "$ROOT/script/lib/build-env.sh"
  restore_kept dev
  # Downloads may need a proxy, but it cannot reach the servers of tests.
  NO_PROXY=127.0.0.1,localhost,${NO_PROXY:-${no_proxy:-::1}}
  export NO_PROXY no_proxy=$NO_PROXY
  [[ ! -t 1 ]] || export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-always}
  output=$(mktemp)
  # Tests and checks that cannot run add a line: their name, a tab, and the reason.
  SKIPPED_TESTS_FILE=$(mktemp)
  export SKIPPED_TESTS_FILE
  trap 'stop_idle_jobs; rm -f "$output" "$SKIPPED_TESTS_FILE"' EXIT

  for CHECK in "${CHECKS[@]}"; do
    printf '\n==> %s\n' "$CHECK"
    started=$SECONDS
    # Bash ignores errexit in a condition, so the subshell stands alone.
    set +e
    (
      set -e
      if [[ -v IDLE_JOBS[$CHECK] ]]; then await_idle_job "$CHECK"; else "check_$CHECK"; fi
    ) 2>&1 | tee -a "$output"
    status=${PIPESTATUS[0]}
    set -e
    if ((status != 0)); then
      result="FAILED after"
      failed+=("$CHECK")
    elif grep -q "^check $CHECK"$'\t' "$SKIPPED_TESTS_FILE"; then
      result="skipped after"
    else
      result="passed in"
      ((++passed))
    fi
    printf '==> %s %s %s\n' "$CHECK" "$result" "$(minutes $((SECONDS - started)))"
    [[ $CHECK != build ]] || ((status != 0)) || start_idle_checks
  done

  sed --in-place 's/\x1b\[[0-9;]*m//g' "$output"
  print_slowest "$output"
  ((${#failed[@]} == 0)) || print_panics "$output"
  if [[ -s $SKIPPED_TESTS_FILE ]]; then
    printf '\n==> skipped, because they cannot run here; --ci installs missing programs\n'
    sort --unique "$SKIPPED_TESTS_FILE"
    # Not every CI may reach the advisory database.
    if [[ -n $IS_CI ]] && grep -qv '^check advisories' "$SKIPPED_TESTS_FILE"; then failed+=(no-skips); fi
  fi

  [[ -z $CLOSING_NOTE ]] || printf '\n%s\n' "$CLOSING_NOTE"
  printf '\n==> all checks took %s\n' "$(minutes "$SECONDS")"
  [[ $0 == */lint ]] || printf 'tests: %s; ' "$(count_tests "$output")"
  printf '%d of %d checks passed%s\n' "$passed" ${#CHECKS[@]} "${failed[*]:+; FAILED: ${failed[*]}}"
  ((${#failed[@]} == 0))
}

start_idle_checks() {
  local check
  for check in "${IDLE_CHECKS[@]}"; do
    say "$check starts at idle priority; its output follows in its turn"
    start_idle_job "$check" "$0" --ci "$check"
  done
}

# Prints the slowest tests in the output $1 of nextest.
print_slowest() {
  sed -nE 's/^ *PASS \[ *([0-9.]+)s\]( \([0-9 /]+\))?/\1/p' "$1" | LC_ALL=C sort -rn |
    awk 'NR == 1 { print "\n==> the slowest tests" } NR <= 20 { printf "%4d s  %s %s\n", $1, $2, $3 }'
}

# Repeats the start of each panic in the output $1. Thousands of lines may have followed it.
print_panics() {
  awk '/^ *thread .* panicked at / { if (!panics++) print "\n==> why tests failed"; left = panics <= 10 ? 25 : 0 }
    /^ *(note: run with|stack backtrace|--- the end of the log)/ { left = 0 }
    left-- > 0 { print substr($0, 1, 300) }' "$1"
}

# Adds up the summaries of cargo test and cargo nextest in file $1. They count a test that could not run as
# passed. Those that they ignore or filter out belong to another check.
count_tests() {
  {
    cut -f1 "$SKIPPED_TESTS_FILE" | sort --unique | sed 's/^check .*/1 skipped/; t; s/.*/1 unable/'
    grep -E '^test result:|^ *Summary \[' "$1" | grep -oE '[0-9]+ (passed|failed|timed)' || true
  } | awk '{ n[$2] += $1 }
    END { printf "%d passed, %d failed, %d skipped\n", n["passed"] - n["unable"], n["failed"] + n["timed"],
      n["skipped"] + n["unable"] }'
}

minutes() {
  printf '%d min %02d s' $(($1 / 60)) $(($1 % 60))
}
