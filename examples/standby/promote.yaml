# Makes the standby of examples/standby the primary. README.md says what comes first.
#
#   capstan request start promote primary=a standby=b --wait
args:
  primary: {choices: [a, b]}
  standby: {choices: [a, b]}
limit: 1
image: postgres:16
network: ledger
env: {PGUSER: postgres, PGCONNECT_TIMEOUT: "5"}
secrets: {PGPASSWORD: compose/ledger/db_password}
steps:
  check:
    run: |
      if pg_isready --host="$primary"; then echo "$primary still responds" >&2; exit 1; fi
      test "$(psql --host="$standby" -Atc 'select pg_is_in_recovery()')" = t
  promote:
    run: test "$(psql --host="$standby" -Atc 'select pg_promote()')" = t
