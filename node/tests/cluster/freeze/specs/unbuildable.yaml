# Its job cannot be created, so the start of its trigger stays pending.
sequences:
  unbuildable:
    request: true
    args:
      required: [{name: ms}]
    triggers:
      ended: {after: request/pipeline, args: {ms: "${{ event.name }}"}}
    nodes:
      sleep: {category: job, type: sleep, args: [{expected: duration, given: ms}], deps: []}
