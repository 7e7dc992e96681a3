# shellcheck shell=bash
# Functions for the tests of backups. Each test has an installed cluster of its own, and sets HERE to this directory.
# shellcheck source=node/tests/installed/functions.sh
source "$HERE/../functions.sh"

REPOSITORY=s3:http://10.0.0.1:8333/shop
export AWS_ACCESS_KEY_ID=test-key-id AWS_SECRET_ACCESS_KEY=test-secret-key RESTIC_PASSWORD=not-a-real-key
export RESTIC_REPOSITORY=$REPOSITORY

# Prints the commands below the heading $2 of the page $1, or one that fails if there are none.
commands_of() {
  awk -v wanted="## $2" '/^## / { heading = $0 } /^```/ { is_code = $0 == "```sh"; next } is_code && heading == wanted' "$1" |
    grep . || echo false
}

sql() {
  capstan exec "$1-db" -- psql -U postgres -v ON_ERROR_STOP=1 -Atc "$2" </dev/null
}

# Checks both ledgers of the stack $1, and that each sale has its receipt.
check_ledgers() {
  local receipts
  prints '^0$' sql "$1" 'select sum(amount) from sales'
  receipts=$(sql "$1" 'select distinct receipt from sales')
  # shellcheck disable=SC2016 # for the shell there
  capstan exec "$1-till" -- sh -ec 'while read -r name; do grep -qx "$name" "/uploads/$name"; done' <<<"$receipts"
  capstan exec "$1-db" -- pg_amcheck -U postgres --install-missing --heapallindexed postgres </dev/null
  prints '^[1-9]' capstan exec "$1-books" -- python3 /books.py check </dev/null
}

# Leaves the mark $1 in the database.
mark() {
  sql shop "create table if not exists marks (name text); insert into marks values ('$1')"
}

has_marks() {
  prints "^$2\$" sql "$1" "select string_agg(name, ' ' order by name) from marks"
}

lose() {
  on "$1" systemctl poweroff --force --force || true
  await not on "$1" true
}

leader() {
  api /cluster/v1/status | jq --exit-status --raw-output '.leader_id // empty | "s\(.)"'
}

# Prints the id of the newest backup of the stack $1.
newest() {
  capstan backup ls "stack/$1" -o json | jq --exit-status --raw-output 'max_by(.at).id'
}

set_aside_volumes() {
  capstan volume ls -o json | jq --raw-output '.[].name | select(test("before-"))'
}

has_no_jobs() {
  json '.jobs == []' backup ls
}

# Refuses all connections to the repository. `unblock_repository` undoes it.
block_repository() {
  nft 'add table ip outage; add chain ip outage input { type filter hook input priority 0; }
    add rule ip outage input ip saddr != 10.0.0.1 tcp dport 8333 reject with tcp reset'
}

unblock_repository() {
  nft 'add table ip outage; delete table ip outage'
}
