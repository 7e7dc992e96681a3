# shellcheck shell=bash
# Runs commands on the CPU time that the tests with real nodes leave unused. Source this file after common.sh.

# The output and the exit status of each job.
IDLE_DIRECTORY=$ROOT/target/idle
# The process of each job that this script has started, by the name of the job.
declare -A IDLE_JOBS=()

# Starts the command $2... as the job $1. Jobs run one at a time, so that none waits long enough to reach a time limit.
# Call `stop_idle_jobs` when the script exits.
start_idle_job() {
  local files=$IDLE_DIRECTORY/$1
  mkdir -p "$IDLE_DIRECTORY"
  rm -f "$files.status"
  : >"$files.log"
  # Linux may divide the CPU among sessions before it looks at priorities. So the job also gets a session of low weight.
  # shellcheck disable=SC2016 # for that shell
  setsid bash -c 'echo 19 2>/dev/null >/proc/self/autogroup; "$@"; echo $? >"$0"' "$files.status" \
    flock --close "$IDLE_DIRECTORY/lock" chrt --idle 0 ionice --class idle "${@:2}" </dev/null &>>"$files.log" &
  IDLE_JOBS[$1]=$!
}

# Prints the output of the job $1 until it has ended, and returns whether it has succeeded.
await_idle_job() {
  local files=$IDLE_DIRECTORY/$1 follow=()
  # Another process may have the id of a job that has ended.
  [[ -s $files.status ]] || follow=(--follow --pid="${IDLE_JOBS[$1]}")
  tail --lines=+1 "${follow[@]}" "$files.log"
  grep -qsx 0 "$files.status"
}

# Ctrl-C does not reach another session.
stop_idle_jobs() {
  local job
  for job in "${!IDLE_JOBS[@]}"; do
    [[ -e $IDLE_DIRECTORY/$job.status ]] || kill -- "-${IDLE_JOBS[$job]}" 2>/dev/null || true
  done
}
