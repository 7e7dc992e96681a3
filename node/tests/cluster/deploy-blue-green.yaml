# Updates a long-running process to a new version, instance by instance, without an outage.
#
#   capstan lrp apply examples/lrps/web.yaml                     # the old version
#   capstan request start deploy-blue-green blue=web \
#     lrp:='{"domain":"examples","ports":[8080],"health":{"http":"/"},"action":{"run":{"path":"sh",
#       "args":["-c","exec python3 -m http.server $CAPSTAN_PORT_8080 -d /usr"],"user":"nobody"}}}' --wait
#
# Result: `capstan lrp history web` shows version 2 on all instances. A new copy of each instance starts
# beside the old one, which ends once the new one is healthy.
#
# If the new version fails, the LRP returns to the old one, and the request ends FAIL with the reason. Try it
# with "path":"false".
sequences:
  deploy-blue-green:
    request: true
    args:
      required:
        - name: blue
          desc: Guid of the LRP, which keeps it
        - name: lrp
          desc: Manifest of the new version, as for capstan lrp apply; its process_guid has no effect
      optional:
        - name: routes
          desc: Routes as one object, instead of those in the manifest
          default: ""
        - name: healthyWithin
          desc: Time limit until all instances have the new version
          default: 30m
        # Earlier releases created a second LRP for the new version. Their callers still send these args.
        - name: green
          desc: No effect, because the new version has the guid of the old one
          default: ""
        - name: drainTime
          desc: No effect; stop.after in the manifest gives callers time to leave an instance
          default: ""
    nodes:
      update:
        category: job
        type: lrp/apply
        args:
          - expected: lrp
          - expected: processGuid
            given: blue
          - expected: routes
          - expected: timeout
            given: healthyWithin
        deps: []
