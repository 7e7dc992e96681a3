# shellcheck shell=bash
# Functions for the scripts of the rows. Those run in the checkout, with the variables of table.rs. $FILE has the
# document of the row. $DIR is an empty directory that all machines share, and files.rs serves it at /$ID.
set -Eeuo pipefail
exec 2>&1
trap 'echo "failed: $BASH_COMMAND"' ERR

# Succeeds if a command does, and a line of its output matches the regular expression $1.
prints() {
  local output status=0
  output=$("${@:2}" 2>&1) || status=$?
  printf '$ %s\n%s\n' "${*:2}" "$output"
  ((status == 0)) && grep -qE -- "$1" <<<"$output"
}

# Succeeds if a command does, and no line of its output matches $1.
omits() {
  local output
  output=$("${@:2}" 2>&1) || { echo "$output" && return 1; }
  not grep -E -- "$1" <<<"$output"
}

# Like `prints`, for a command that must fail.
fails() {
  prints "$1" not "${@:2}"
}

not() {
  ! "$@"
}

# Repeats a command until it succeeds.
await() {
  local deadline=$((SECONDS + 120)) output
  until output=$("$@" 2>&1); do
    ((SECONDS < deadline)) || { echo "waited too long for $*: $output" && return 1; }
    sleep 0.5
  done
}

# Calls each argument, with its output in a file. Stages print their figures to descriptor 3.
run_stages() {
  local begun
  exec 3>&1
  trap 'print_failed_stage >&3 2>&1' EXIT
  for stage in "$@"; do
    begun=$SECONDS
    "$stage" &>"$stage.log"
    echo "$(date +%T) $stage passed in $((SECONDS - begun)) s"
  done
  trap - EXIT
}

print_failed_stage() {
  tail -n 60 "$stage.log"
  capstan ingress ls || true
  capstan cluster doctor || true
  echo "$stage FAILED at $(date +%T)"
}

# Succeeds if the filter $1 of jq is true for the output of a command of capstan.
json() {
  local output
  output=$(capstan "${@:2}" -o json) || return
  jq --exit-status "$1" <<<"$output" >/dev/null || { echo "not $1 in $output" && return 1; }
}

# Runs a request of the type $1 to its end, and prints its log.
request() {
  local id status=0
  id=$(detach "$@") || return
  capstan request wait "$id" || status=$?
  capstan request log "$id"
  return "$status"
}

# The same for the type of the row.
start() {
  request "$ID" "$@"
}

# Starts a request of the type $1, and prints its id.
detach() {
  capstan request start "$@" -o json | jq --raw-output .id
}

apply() {
  capstan lrp apply "$FILE" --set update.healthy_for=1s "$@"
}

# Runs a script in an instance of the row.
inside() {
  capstan exec "$ID" -- sh -euxc "$1"
}

logs() {
  await prints "$1" capstan lrp logs "$ID" -o json
}

get() {
  curl --silent --show-error --fail --max-time 10 "$@"
}

# Sends the signal $3 to the unit $2 of the machine $1.
signal() {
  on "$1" systemctl kill --kill-whom=main --signal="$3" "$2"
}

# Makes the shared directory $1 a git repository that a file server can serve.
commit_all() {
  on s1 sh -ec "cd $1; git init -qb main; git add .; git -c user.name=Ann -c user.email=ann@example.com commit -qm First; git update-server-info"
}

# Serves project/ as a git repository at http://10.0.0.1:8000/$ID/project/.git.
serve_project() {
  cp -r node/tests/installed/project "$DIR/"
  commit_all "$DIR/project"
  cp "$DIR"/project/.git/info/refs{,'?service=git-upload-pack'}
}

# Prints the ids of the processes on the machine of the row that launch containers for the request $1.
launchers() {
  # shellcheck disable=SC2016,SC2153 # for the shell there; table.rs sets MACHINE
  on "$MACHINE" sh -c 'for p in $(grep -lx capstan-launch /proc/[0-9]*/comm | cut -d/ -f3); do
    if grep -qz "^CAPSTAN_REQUEST_ID=$0" "/proc/$p/environ"; then echo "$p"; fi; done 2>/dev/null' "$1"
}

kill_launchers() {
  on "$MACHINE" sh -c "kill -KILL $(launchers "$1" | xargs)"
}

# Reads a path of the API as the admin. Further arguments go to curl.
api() {
  get --insecure --header "Authorization: Bearer $(on s1 cat /var/lib/capstan/admin-token)" "https://10.0.0.11:8641$1" "${@:2}"
}

# Prints HOST:PORT of an instance of the LRP $1.
endpoint() {
  capstan endpoints "$1" -o json | jq --exit-status --raw-output '.endpoints[0] | "\(.address):\(.port)"'
}

# Runs each argument as a command line of the previous release.
previous_cli() {
  local line words
  [[ -n ${CAPSTAN_PREVIOUS_PROGRAM-} ]] || return 0
  for line in "$@"; do
    read -ra words <<<"$line"
    prints . "$CAPSTAN_PREVIOUS_PROGRAM" "${words[@]}"
  done
}

show_request_in_previous_cli() {
  local id
  id=$(capstan request ls --type "$ID" -o json | jq --exit-status --raw-output '.[0].id')
  previous_cli "request "{show,log}" $id"
}

# Checks where the LRP or the task of the row runs, shows it in the previous CLI, and deletes it.
end_process() {
  if grep -q ^task_guid: "$FILE"; then
    previous_cli "task ls"
  else
    await prints "RUNNING.* $MACHINE |$MACHINE .*RUNNING" capstan lrp show "$ID"
    previous_cli "lrp "{show,history,explain}" $ID" "lrp show $ID -o yaml" "lrp ls"
    capstan lrp rm "$ID"
  fi
}

# Limits need both controllers. The machines get only those that cgroup v2 has beside the caller's cgroup.
has_controllers() {
  on w1 grep -q '\bcpu\b.*\bmemory\b' /sys/fs/cgroup/cgroup.controllers
}

prepare_cluster() {
  restart_as_in_the_manual
  printf correct-horse | capstan secret put rows/password
  printf correct-horse | capstan secret put ci/hook
  cp -r examples/{specs,ci}/* node/tests/installed/specs/* "$SPECS"
  has_controllers || sed -i /memory_mb/d "$SPECS/ci.yaml"
  capstan spec push --yes "$SPECS" >/dev/null || { capstan spec lint "$SPECS"; false; }
  capstan lrp apply - <<<'{name: site, image: web, cell: cell-3, network: {name: rows}, update: {healthy_for: 1s}}'
}

check_cluster() {
  local machine
  fails 401 get --insecure https://10.0.0.11:8641/cluster/v1/variables
  fails 400 get http://10.0.0.11:8641/cluster/v1/variables
  previous_cli {node,cell,request,trigger,secret,volume,spec,event,token}" ls" "cluster status" audit
  for machine in s1 s2 s3 w1; do
    # No process has panicked, and no directory of a try or a workspace is left.
    not on "$machine" journalctl --quiet --grep 'panicked at|cannot remove|Main process exited'
    await not prints . on "$machine" ls /var/lib/capstan-work/jobs
  done
}

restart_as_in_the_manual() {
  local node
  eval "$(sed -n '/^for node in/,/^done/ { s/ssh /on /; s/|| break/|| false/; p }' docs/operations/upgrading.md)"
  [[ ${node-} == w1 ]]
}
