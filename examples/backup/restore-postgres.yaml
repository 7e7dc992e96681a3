# Replaces the tables of examples/guestbook by those of a snapshot, in one transaction.
#
#   capstan request start restore-postgres snapshot=latest --wait
args:
  snapshot: {pattern: 'latest|[0-9a-f]{8,64}', description: The id of a snapshot or latest}
limit: 1
workspace: true
image: restic/restic:0.18.1
secrets:
  RESTIC_REPOSITORY: backup/url
  RESTIC_PASSWORD: backup/password
  AWS_ACCESS_KEY_ID: backup/key-id
  AWS_SECRET_ACCESS_KEY: backup/key
steps:
  fetch:
    lock: restic
    run: restic dump --no-lock --host guestbook-db "$snapshot" /db.dump >db.dump
  database:
    image: postgres:16
    network: guestbook
    env: {PGHOST: db, PGUSER: postgres, PGDATABASE: postgres}
    secrets: {PGPASSWORD: compose/guestbook/db}
    steps:
      # After the loss of its machine, it may still be starting.
      ready: {run: until pg_isready; do sleep 1; done, timeout: 10m}
      load: pg_restore --clean --if-exists --single-transaction --dbname="$PGDATABASE" db.dump
