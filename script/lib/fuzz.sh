# shellcheck shell=bash
# Builds and runs the fuzzer. Source this file after build-env.sh.

# An input fails if it takes longer, or needs more memory.
FUZZ_INPUT_SECONDS=10
FUZZ_INPUT_MIB=2048
# A run starts with so many random inputs of earlier runs. libFuzzer first runs all of them, even if the time
# is over.
FUZZ_SAMPLE=200
# How many inputs are kept for each target.
FUZZ_FINDS_MAX=5000

# Builds the fuzzer. Sets FUZZER to its path, FINDS to the folder of its inputs, and FUZZ_TARGETS to its
# targets.
build_fuzzer() {
  say "building the fuzzer"
  FUZZER=$(cargo_fuzzer build --quiet --release --message-format json-render-diagnostics |
    sed -n 's/.*"executable":"\([^"]*\/capstan-fuzzer\)".*/\1/p')
  [[ -x $FUZZER ]] || die "the fuzzer did not build"
  FINDS=$(dirname "$FUZZER")/finds
  mapfile -t FUZZ_TARGETS < <(cd "$ROOT/tools/fuzz/corpus" && printf '%s\n' *)
}

# Prints the targets that $1 means: all, or one by its name.
targets_of() {
  if [[ $1 == all ]]; then
    printf '%s\n' "${FUZZ_TARGETS[@]}"
  elif [[ -d $ROOT/tools/fuzz/corpus/$1 ]]; then
    printf '%s\n' "$1"
  else
    die "there is no target called $1; the targets are: ${FUZZ_TARGETS[*]}"
  fi
}

# Runs libFuzzer on target $1. Further arguments go to libFuzzer.
fuzzer() {
  CAPSTAN_FUZZ_TARGET=$1 "$FUZZER" -timeout="$FUZZ_INPUT_SECONDS" -rss_limit_mb="$FUZZ_INPUT_MIB" "${@:2}"
}

# Runs target $1, or all, for $2 seconds in total. Tries all of them, then fails if one of them failed.
fuzz() {
  local names name broken=0
  build_fuzzer
  names=$(targets_of "$1")
  local seconds=$(($2 / $(wc -w <<<"$names")))
  ((seconds > 0)) || die "$2 seconds are too short: each target needs at least one"
  printf '%-16s %12s %9s %6s  %s\n' target executions exec/s new outcome
  for name in $names; do
    fuzz_one "$name" "$seconds" || broken=1
  done
  return "$broken"
}

# Runs target $1 for $2 seconds and prints one line about it. After a failure it also prints the output.
fuzz_one() {
  local name=$1 found=$FINDS/found/$1 fresh=$FINDS/fresh/$1 broken=$FINDS/broken/$1 log=$FINDS/$1.log outcome=ok
  if [[ $name == layer ]] && ((EUID != 0)); then
    printf '%-16s %12s %9s %6s  %s\n' "$name" - - - "skipped: needs root"
    return
  fi
  rm -rf "$fresh"
  mkdir -p "$found" "$fresh" "$broken"
  local dictionary=$ROOT/tools/fuzz/dictionaries/$name.dict sample options=()
  [[ ! -f $dictionary ]] || options+=(-dict="$dictionary")
  sample=$(find "$found" -type f | shuf -n "$FUZZ_SAMPLE" | paste -sd,)
  [[ -z $sample ]] || options+=(-seed_inputs="$sample")
  fuzzer "$name" -max_total_time="$2" -print_final_stats=1 -artifact_prefix="$broken/" "${options[@]}" \
    "$fresh" "$ROOT/tools/fuzz/corpus/$name" >"$log" 2>&1 || outcome=FAILED
  keep_finds "$fresh" "$found"
  printf '%-16s %12s %9s %6s  %s\n' "$name" "$(stat_of number_of_executed_units "$log")" \
    "$(stat_of average_exec_per_sec "$log")" "$(stat_of new_units_added "$log")" "$outcome"
  [[ $outcome == ok ]] || print_failure "$name" "$log"
}

# Moves the inputs in folder $1 to folder $2, and deletes random ones if that has too many.
keep_finds() {
  find "$1" -type f -exec mv -t "$2" {} +
  find "$2" -type f | shuf | tail -n +$((FUZZ_FINDS_MAX + 1)) | xargs -r rm
}

# Prints statistic $1 from log $2, or a dash if the run ended before it was written.
stat_of() {
  local value
  value=$(sed -n "s/^stat::$1: *//p" "$2")
  printf '%s' "${value:--}"
}

# Prints the end of log $2 of target $1, and how to repeat the failure. Returns 1.
print_failure() {
  local input
  input=$(sed -n 's/.*Test unit written to //p' "$2" | tail -1)
  grep -vE '^(#|INFO:|WARNING:|stat::|[[:space:]]*NEW_FUNC|[[:space:]]*$)' "$2" | head -40 | sed 's/^/    /'
  if [[ -n $input ]]; then
    printf '  repeat it with: script/fuzz replay %s %s\n' "$1" "$input"
  else
    printf '  libFuzzer saved no input; the whole output is in %s\n' "$2"
  fi
  return 1
}

# Runs target $1 on the files after it.
replay() {
  build_fuzzer
  targets_of "$1" >/dev/null
  RUST_BACKTRACE=1 fuzzer "$@"
}

# Adds inputs of earlier runs to the corpus of target $1, or of all, if they cover more code.
merge() {
  local name
  build_fuzzer
  for name in $(targets_of "$1"); do
    mkdir -p "$FINDS/found/$name"
    say "$name"
    fuzzer "$name" -set_cover_merge=1 -use_counters=0 "$ROOT/tools/fuzz/corpus/$name" "$FINDS/found/$name" 2>&1 |
      grep '^MERGE-OUTER:.* new files' >&2 || die "libFuzzer could not merge the inputs of $name"
  done
}
