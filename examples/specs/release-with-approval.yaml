# Asks for approval before it releases.
#
#   capstan request start release-with-approval version=1.2.3
#   capstan request show ID                    # shows the waiting step with its question
#   capstan request approve ID --comment 'looks good'
#
# Without a decision within an hour the request fails. `capstan request retry ID` asks again, and keeps the
# build.
args:
  version: {pattern: '[A-Za-z0-9][\w.+-]*', description: The version to release}
timeout: 2h
steps:
  build:
    run: echo "building $version"
    timeout: 5m
    retry: {times: 3, wait: 1s, backoff: 3, wait_max: 10s}    # after 1 s, 3 s and 9 s
  release_it:
    approve: The build is ready. Release it?
    timeout: 1h
  release:
    run: echo "releasing $version"
    timeout: 5m
