# Creates, lists or verifies the repository of the other pipelines. README.md explains them all.
#
#   capstan request start restic command=init --wait
args:
  command: {choices: [snapshots, init, check], default: snapshots}
image: restic/restic:0.18.1
secrets:
  RESTIC_REPOSITORY: backup/url
  RESTIC_PASSWORD: backup/password
  AWS_ACCESS_KEY_ID: backup/key-id
  AWS_SECRET_ACCESS_KEY: backup/key
steps:
  restic: {run: restic "$command", lock: restic}
