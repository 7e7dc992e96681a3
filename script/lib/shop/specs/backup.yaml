# A pipeline that fails, for the pictures of the manual; see script/ui-images.
triggers:
  nightly: {cron: "30 2 * * *"}
steps:
  dump: sleep 1; echo "dumped 18 tables"
  upload: |
    echo "backups.example: connection refused" >&2
    exit 1
