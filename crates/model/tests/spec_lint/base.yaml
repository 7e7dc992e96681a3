# What the other specs lack: access rules, sets, nested retries of jobs, and a conditional that hands back.
sequences:
  grow:
    request: true
    args:
      required:
        - name: hosts
          desc: a list
        - name: how
      optional:
        - name: limit
          default: 10
      static:
        - name: zone
          default: a
    acl:
      - role: owner
        admin: true
      - role: guest
        ops: [start, stop]
    nodes:
      plan:
        category: job
        type: planner
        args:
          - expected: hosts
          - expected: max
            given: limit
        sets:
          - arg: plan
          - arg: spare
            as: spares
        deps: []
        retry: 2
        retryWait: 500ms
      choose:
        category: conditional
        if: how
        eq:
          fast: grow-fast
          default: grow-slow
        args:
          - expected: plan
        sets:
          - arg: grown
        deps: [plan]
      each-host:
        category: sequence
        type: check-host
        each:
          - hosts:host
        parallel: 2
        args:
          - expected: zone
        deps: [choose]
        retry: 1
        retryWait: 1s
      tell:
        category: job
        type: teller
        args:
          - expected: text
            given: grown
        deps: [each-host]

  grow-fast:
    args:
      required:
        - name: plan
    nodes:
      go:
        category: job
        type: grower
        args:
          - expected: plan
        sets:
          - arg: grown
        deps: []

  grow-slow:
    args:
      required:
        - name: plan
    nodes:
      go:
        category: job
        type: grower
        args:
          - expected: plan
        sets:
          - arg: grown
        deps: []

  check-host:
    args:
      required:
        - name: host
      optional:
        - name: zone
          default: b
    nodes:
      ask:
        category: job
        type: teller
        args:
          - expected: text
            given: host
        deps: []
      ask-again:
        category: job
        type: teller
        args:
          - expected: text
            given: zone
        deps: [ask]
