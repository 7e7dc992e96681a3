# Packs the logs of a directory into a checked archive beside it; see ../README.md.
#
#   capstan request start pack-logs dir=/var/log/app --wait
#
# shell-command runs a program without a shell. It looks up `cmd` in the PATH of the node, and splits `args`
# at blanks. The programs are static args, so that a caller chooses only the directory. Each is a script that
# accepts one absolute path: `find` itself would take `-exec` from the caller.
sequences:
  pack-logs:
    request: true
    args:
      required:
        - name: dir
          desc: Directory of *.log files to pack; absolute, without blanks, on the node that runs the request
      static:
        - name: listCommand
          default: list-logs
        - name: measureCommand
          default: measure-logs
    nodes:
      # `list` and `measure` run side by side. They record the logs in the log of the request.
      list:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: listCommand
          - expected: args
            given: dir
        deps: []
      measure:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: measureCommand
          - expected: args
            given: dir
        deps: []
      archive:
        category: sequence
        type: pack-and-check
        args:
          - expected: dir
        deps: [list, measure]

  pack-and-check:
    args:
      required:
        - name: dir
          desc: Directory of *.log files to pack
      static:
        - name: packCommand
          default: pack-logs
        - name: checkCommand
          default: check-logs
    nodes:
      # Fails if a log grows meanwhile, or the disk is full for a moment. A retry may then succeed.
      pack:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: packCommand
          - expected: args
            given: dir
        deps: []
        retry: 2
        retryWait: 2s
      check:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: checkCommand
          - expected: args
            given: dir
        deps: [pack]
