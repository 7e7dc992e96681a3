# Replaces the database of examples/guestbook by a snapshot, in one transaction.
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
      # Tables of a later migration may depend on those of the snapshot, so all schemas go first.
      load: |
        pg_restore --clean --if-exists --file=db.sql db.dump
        psql --quiet --single-transaction --set=ON_ERROR_STOP=1 --file=- --file=db.sql >/dev/null <<'END'
          select format('drop schema %I cascade', nspname) from pg_namespace where nspname !~ '^(pg_|information_schema$)' \gexec
          create schema public authorization pg_database_owner;
          grant usage on schema public to public;
        END
