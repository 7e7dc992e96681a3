# Requests in Spin Cycle's format whose jobs choose their machines. Each job has its own arg with the words of `work`.
sequences:
  placed:
    request: true
    args:
      required: &words
        - {name: a, desc: Words}
        - {name: b, desc: Words}
        - {name: c, desc: Words}
        - {name: d, desc: Words}
        - {name: e, desc: Words}
        - {name: role, desc: The role of a machine}
        - {name: host, desc: The name of a machine}
      static: &programs
        - {name: cmd, default: work}
    nodes:
      on-worker:
        {category: job, type: repeatable, args: [{expected: cmd}, {expected: args, given: a}], where: {kind: worker}, retry: 1}
      anywhere:
        {category: job, type: shell-command, args: [{expected: cmd}, {expected: args, given: b}], where: {}, retry: 2}
      together:
        category: sequence
        type: placed-together
        args: [{expected: c}, {expected: d}, {expected: role}]
        deps: [anywhere]
        where: {role: "${{ args.role }}"}
        retry: 1
      on-owner:
        {category: job, type: shell-command, args: [{expected: cmd}, {expected: args, given: e}], deps: [together]}

  placed-everywhere:
    request: true
    args: {required: *words, static: *programs}
    nodes:
      on-each:
        category: job
        type: repeatable
        args: [{expected: cmd}, {expected: args, given: a}]
        everywhere: {kind: worker}
        skip_down: true
        parallel: 2
        retry: 1
      together-on-each:
        category: sequence
        type: placed-together
        args: [{expected: c}, {expected: d}, {expected: role}]
        everywhere: {role: "${{ args.role }}"}
        skip_down: true
      named:
        category: sequence
        type: placed-by-name
        args: [{expected: b}, {expected: e}, {expected: host}]
        deps: [on-each]

  placed-together:
    args:
      required: [{name: c, desc: Words}, {name: d, desc: Words}, {name: role, desc: The role of a machine}]
      static: *programs
    nodes:
      first:
        {category: job, type: repeatable, args: [{expected: cmd}, {expected: args, given: c}], retry: 1, retryWait: 300ms}
      left:
        {category: job, type: shell-command, args: [{expected: cmd}, {expected: args, given: d}], deps: [first]}
      right:
        {category: job, type: repeatable, args: [{expected: cmd}, {expected: args, given: d}], deps: [first]}

  placed-by-name:
    where: {name: "${{ args.host }}"}
    args:
      required: [{name: b, desc: Words}, {name: e, desc: Words}, {name: host, desc: The name of a machine}]
      static: *programs
    nodes:
      here:
        {category: job, type: shell-command, args: [{expected: cmd}, {expected: args, given: b}], retry: 1}
      elsewhere:
        {category: job, type: shell-command, args: [{expected: cmd}, {expected: args, given: e}], deps: [here], where: {}}
