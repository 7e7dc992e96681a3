# Saves the database of examples/guestbook each night.
#
#   capstan trigger run backup-postgres --wait
schedule: "30 2 * * *"
timeout: 6h
workspace: true
image: restic/restic:0.18.1
secrets:
  RESTIC_REPOSITORY: backup/url
  RESTIC_PASSWORD: backup/password
  AWS_ACCESS_KEY_ID: backup/key-id
  AWS_SECRET_ACCESS_KEY: backup/key
steps:
  # Into a file: from a pipe, restic would also save the half of a dump that has failed.
  dump:
    image: postgres:16
    network: guestbook
    env: {PGHOST: db, PGUSER: postgres, PGDATABASE: postgres}
    secrets: {PGPASSWORD: compose/guestbook/db}
    run: |
      pg_dump --format=custom --compress=0 --file=db.dump
      pg_restore --list db.dump | grep -q 'TABLE DATA' || { echo 'the database has no tables' >&2; exit 1; }
  save:
    lock: restic
    run: |
      restic unlock
      restic backup --host guestbook-db --stdin --stdin-filename db.dump <db.dump
      restic forget --host guestbook-db --keep-within 7d --keep-weekly 5 --keep-monthly 12 --prune
