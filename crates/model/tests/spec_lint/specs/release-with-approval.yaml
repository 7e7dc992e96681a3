# Asks for approval before it releases.
#
#   capstan request start release-with-approval version=1.2.3
#   capstan request show ID                    # shows the waiting job with its question
#   capstan request approve ID release-it --comment 'looks good'
#
# Without a decision within an hour the request ends FAIL, and nothing is released. It also ends FAIL if it
# takes more than two hours in all. `capstan request retry ID` starts it again, and keeps its complete jobs.
sequences:
  release-with-approval:
    request: true
    # For the whole request, from its start. Time without a node does not count.
    timeout: 2h
    args:
      required:
        - name: version
          desc: Version to release
      static:
        - name: question
          default: The build is ready. Release it?
        - name: command
          default: print-version
    nodes:
      build:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: command
          - expected: args
            given: version
        deps: []
        # A longer try is stopped, and fails. The retries follow after 1 s, 3 s and 9 s. No wait would exceed
        # 10 s.
        timeout: 5m
        retry: 3
        retryWait: 1s
        retryBackoff: 3
        retryWaitMax: 10s
      release-it:
        category: job
        type: approval
        args:
          - expected: message
            given: question
        deps: [build]
        timeout: 1h
      release:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: command
          - expected: args
            given: version
        deps: [release-it]
        timeout: 5m
