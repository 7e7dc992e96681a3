#!/bin/sh
# Starts PostgreSQL. An empty volume first becomes a standby of the server $FOLLOWS, if that is set.
set -eu
POSTGRES_PASSWORD=$(cat /run/secrets/db_password)
export POSTGRES_PASSWORD PGPASSWORD="$POSTGRES_PASSWORD"

if [ -e "$PGDATA/copying" ] || { [ -n "$FOLLOWS" ] && [ ! -s "$PGDATA/PG_VERSION" ]; }; then
  until pg_isready --quiet --host="$FOLLOWS"; do sleep 1; done
  # An interrupted copy begins again.
  touch "$PGDATA/copying"
  find "$PGDATA" -mindepth 1 ! -name copying -delete
  pg_basebackup --host="$FOLLOWS" --username=postgres --pgdata="$PGDATA/new" --checkpoint=fast --write-recovery-conf
  mv "$PGDATA"/new/* "$PGDATA"
  rmdir "$PGDATA/new"
  chown -R postgres: "$PGDATA"
  sync -f "$PGDATA"
  rm "$PGDATA/copying"
fi
exec docker-entrypoint.sh postgres -c hba_file=/etc/pg_hba.conf -c wal_keep_size=1GB
