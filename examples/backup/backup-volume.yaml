# Saves the files of the volume `uploads` each night.
#
#   capstan trigger run backup-volume --wait
schedule: "0 3 * * *"
timeout: 6h
image: restic/restic:0.18.1
secrets:
  RESTIC_REPOSITORY: backup/url
  RESTIC_PASSWORD: backup/password
  AWS_ACCESS_KEY_ID: backup/key-id
  AWS_SECRET_ACCESS_KEY: backup/key
steps:
  save:
    lock: restic
    volumes: [{name: uploads, path: /data, read_only: true}]
    run: |
      [ -n "$(ls -A /data)" ] || { echo 'the volume is empty' >&2; exit 1; }
      [ ! -e /data/.restoring ] || { echo 'a restore was interrupted: repeat it' >&2; exit 1; }
      restic unlock
      restic backup --host uploads /data || {
        # With this exit code, restic has saved a snapshot that lacks files.
        [ $? != 3 ] || restic forget --host uploads latest
        exit 1
      }
      restic forget --host uploads --keep-within 7d --keep-weekly 5 --keep-monthly 12 --prune
