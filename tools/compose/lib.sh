# shellcheck shell=bash
# The functions for probes. A command that fails ends its project, unless it is a probe. Containers start and names
# spread in the background, so `await` whatever a probe depends on.

# The time limit of each command and each wait, in seconds.
WAIT_MAX=180

compose() {
  timeout --verbose "$WAIT_MAX" "${COMPOSE[@]}" "$@"
}

# Runs the script $2 in the service $1.
inside() {
  compose exec -T "$1" sh -c "$2"
}

# Repeats a command until it succeeds.
await() {
  local output deadline=$((SECONDS + WAIT_MAX))
  until output=$("$@" 2>&1); do
    ((SECONDS < deadline)) || die "waited too long for $*: $output"
    sleep 0.3
  done
}

# Records the standard output of the command $2... as the result $1, in one line, and an exit code other than 0.
probe() {
  local words
  read -rd '' -a words < <("${@:2}" || echo " exit $?") || true
  echo "$1: ${words[*]:-nothing}" >>"$RESULTS"
}

# Runs probes in the service $1. Each line of the input has a name and a script.
probes() {
  local name script
  while read -r name script; do
    probe "$name" inside "$1" "$script" </dev/null
  done
}

# Prints only whether a command succeeds.
outcome() {
  if "$@" >&2; then echo succeeds; else echo fails; fi
}
