# The smallest request that shows order and parallelism: one job, and then a sequence of one job twice, side
# by side. Its chain has 15 jobs, because the request and each sequence begin and end with a noop.
#
#   capstan request start test sleepTime=300 --wait
sequences:
  test:
    request: true
    args:
      optional:
        - name: sleepTime
          desc: Milliseconds to sleep, to look at the request while it runs
          default: 1000
    nodes:
      noop:
        category: job
        type: noop
        deps: []
      wait-1:
        category: sequence
        type: wait
        args:
          - expected: sleepTime
        deps: [noop]
      wait-2:
        category: sequence
        type: wait
        args:
          - expected: sleepTime
        deps: [noop]

  wait:
    args:
      required:
        - name: sleepTime
          desc: Milliseconds to sleep
    nodes:
      wait:
        category: job
        type: sleep
        args:
          - expected: duration
            given: sleepTime
        deps: []
