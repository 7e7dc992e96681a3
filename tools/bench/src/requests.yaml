# The requests of `bench requests`. Their jobs take no time, so the benchmark measures only Capstan.
sequences:
  one-sleep:
    request: true
    nodes:
      sleep: &sleep
        category: job
        type: sleep
        args: [{ expected: duration, given: duration }]
        deps: []
    args: &args
      static: [{ name: duration, default: "0" }]
  one-process:
    request: true
    args:
      static: [{ name: cmd, default: /bin/true }]
    nodes:
      "true":
        category: job
        type: shell-command
        args: [{ expected: cmd, given: cmd }]
        deps: []
  ten-in-sequence:
    request: true
    args: *args
    nodes:
      s0: *sleep
      s1: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s0] }
      s2: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s1] }
      s3: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s2] }
      s4: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s3] }
      s5: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s4] }
      s6: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s5] }
      s7: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s6] }
      s8: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s7] }
      s9: { category: job, type: sleep, args: [{ expected: duration, given: duration }], deps: [s8] }
  many-in-parallel:
    request: true
    args:
      required: [{ name: durations, desc: a list of milliseconds }]
    nodes:
      sleep:
        category: job
        type: sleep
        each: ["durations:duration"]
        deps: []
