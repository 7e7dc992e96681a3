# Waits until a service is healthy and stays healthy, by retrying a whole sequence.
#
#   capstan request start wait-until-healthy url=http://127.0.0.1:8099/ --wait
#
# Start it while no server listens there, and run `python3 -m http.server 8099` some seconds later. `request
# log` then shows the failed calls, and three complete jobs: a call, a pause and a second call. Without a
# server the request ends FAIL after 31 tries, which take more than a minute.
#
# A retry of a single job would not be enough: it would accept a service that answers once and then crashes.
# Here both calls must succeed in the same try of the sequence.
sequences:
  wait-until-healthy:
    request: true
    args:
      required:
        - name: url
          desc: URL to call; a status of 2xx means healthy
      optional:
        - name: settleTime
          desc: Milliseconds for which the service must stay healthy
          default: 2000
    nodes:
      healthy:
        category: sequence
        type: answer-twice
        args:
          - expected: url
          - expected: settleTime
        deps: []
        # 31 tries of the sequence in all. Its jobs have no retries, so a failed call restarts the whole
        # sequence.
        retry: 30
        retryWait: 2s

  answer-twice:
    args:
      required:
        - name: url
          desc: URL to call
        - name: settleTime
          desc: Milliseconds between the calls
      static:
        - name: timeout
          default: 5s
    nodes:
      answer:
        category: job
        type: http-request
        args:
          - expected: url
          - expected: timeout
        deps: []
      settle:
        category: job
        type: sleep
        args:
          - expected: duration
            given: settleTime
        deps: [answer]
      answer-again:
        category: job
        type: http-request
        args:
          - expected: url
          - expected: timeout
        deps: [settle]
