# shellcheck shell=bash
# The stages of `run` for examples/backup. They run all commands of its guide.
export AWS_ACCESS_KEY_ID=test-key-id AWS_SECRET_ACCESS_KEY=test-secret-key RESTIC_PASSWORD=not-a-real-key

# Runs the commands below the heading $1 of the guide.
follow_guide() {
  local commands
  commands=$(awk -v wanted="## $1" '/^## / { heading = $0 } /^```/ { is_code = !is_code; next } is_code && heading == wanted' \
    "$CHECKOUT/examples/backup/README.md")
  [[ -n $commands ]]
  bash -euxo pipefail -c "${commands//https:\/\/s3.example.com/http://10.0.0.1:8333}"
}

sql() {
  capstan exec guestbook-db -- psql -U postgres -v ON_ERROR_STOP=1 -Atc "$1" </dev/null
}

in_uploads() {
  capstan exec uploader -- sh -ec "cd /uploads; $1" </dev/null
}

print_data() {
  sql "select count(*), md5(string_agg(id || text, ',' order by id)) from entries" &&
    in_uploads 'find . | sort | xargs stat -c "%N %u:%g %a"; find . -type f | sort | xargs md5sum'
}

has_data() {
  print_data | diff "$1" -
}

save_data() {
  serve s3
  capstan volume create uploads --cell s2
  capstan lrp apply - <<<'{name: uploader, image: busybox, run: sleep 1d, volumes: [{name: uploads, path: /uploads}], update: {healthy_for: 1s}}'
  cp "$CHECKOUT"/examples/backup/* specs/
  follow_guide 'Setting up'
  # The test may run at night.
  capstan trigger pause backup-postgres
  capstan trigger pause backup-volume
  fails 'the volume is empty' request backup-volume
  in_uploads 'mkdir -m 700 private; seq 100000 >private/numbers; echo a >.hidden; ln -s private link; chown -R 1000:50 .; chmod 750 .'
  sql 'insert into entries (text) select generate_series(1, 500)'
  print_data >saved
  follow_guide Saving
}

refuse_bad_backups() {
  # The dump of this table fails after that of the entries.
  sql 'create table lost as select 1'
  capstan exec guestbook-db -- rm "/var/lib/postgresql/data/$(sql "checkpoint; select pg_relation_filepath('lost')" | tail -n 1)" </dev/null
  fails 'Dumping the contents of table "lost" failed' request backup-postgres
  prints '\b2 snapshots' request restic

  # The trigger fails the restore after it has dropped everything. The view of a later migration must not.
  sql "create function pg_catalog.refuse() returns event_trigger language plpgsql as 'begin raise ''no new tables''; end';
    create event trigger refuse on ddl_command_start when tag in ('CREATE TABLE') execute function refuse()"
  sql 'drop table lost; delete from entries where id > 100; create view obstacle as select text from entries'
  in_uploads 'rm .hidden; touch newer'
  print_data >changed
  fails 'no new tables' request restore-postgres snapshot=latest
  prints entries_pkey sql '\di'
  fails 'its files are unchanged' request restore-volume snapshot=00000000
  has_data changed

  sql 'drop event trigger refuse'
  follow_guide Restoring
  has_data saved
}

lose_machine() {
  local machine
  for machine in s1 s2 s3 w1; do
    not on "$machine" journalctl --quiet --grep 'panicked at'
  done
  kill -KILL "$(<"$INSTALLED_CLUSTER/s2/pid")"
  point_dns "$SITE" 10.0.0.11
  await json 'length == 3' cell ls
  prints 'unreachable at 10.0.0.12 .s2.' echo "$(capstan cluster doctor 2>&1)"
  follow_guide 'After the loss of a machine'
  await has_data saved
  await prints '<li>500</li>' visit "$SITE" 10.0.0.11
  visit "$SITE" 10.0.0.11 --data text=back
  echo "$(sql "select count(*) from entries where text <> 'back'") of 500 rows are back" >&3
}
