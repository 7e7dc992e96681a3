# Replaces the files of the volume `uploads` by those of a snapshot. Stop its writers first.
#
#   capstan request start restore-volume snapshot=latest --wait
args:
  snapshot: {pattern: 'latest|[0-9a-f]{8,64}', description: The id of a snapshot or latest}
image: restic/restic:0.18.1
secrets:
  RESTIC_REPOSITORY: backup/url
  RESTIC_PASSWORD: backup/password
  AWS_ACCESS_KEY_ID: backup/key-id
  AWS_SECRET_ACCESS_KEY: backup/key
steps:
  restore:
    lock: restic
    volumes: [{name: uploads, path: /data}]
    # The old files stay until all new ones are verified.
    run: |
      cd /data
      rm -rf .restoring
      if ! restic restore --no-lock --host uploads --verify --target .restoring "$snapshot" || [ ! -d .restoring/data ]; then
        rm -rf .restoring
        echo "cannot get the volume from the snapshot $snapshot; its files are unchanged" >&2
        exit 1
      fi
      chown "$(stat -c %u:%g .restoring/data)" .
      chmod "$(stat -c %a .restoring/data)" .
      set -o pipefail
      find . -mindepth 1 -maxdepth 1 ! -name .restoring -print0 | xargs -0 rm -rf
      find .restoring/data -mindepth 1 -maxdepth 1 -print0 | xargs -0 -r mv -t .
      rmdir .restoring/data .restoring
      sync -f .
