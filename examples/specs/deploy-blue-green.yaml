# Updates a long-running process to a new version, instance by instance, without an outage.
#
#   capstan lrp apply examples/lrps/web.yaml                     # the old version
#   capstan request start deploy-blue-green blue=web \
#     lrp:='{"run":"python3 -m http.server $PORT -d /usr","ports":[8080],"health":{"http":"/"}}' --wait
#
# Result: `capstan lrp history web` shows version 2 on all instances. If the new version fails, the LRP reverts
# to the old one, and the request fails with the reason. Try it with "run":"false".
args:
  blue: {description: The guid of the LRP}
  lrp: {description: The manifest of the new version as JSON; its name has no effect}
  routes: {default: "", description: Routes that replace those of the manifest}
  healthyWithin: {default: 30m, description: The timeout of the update}
  # Earlier releases created a second LRP for the new version. Their callers still send these args.
  green: {default: "", description: No effect}
  drainTime: {default: "", description: No effect; set stop.after in the manifest}
steps:
  update:
    uses: lrp/apply
    with:
      processGuid: ${{ args.blue }}
      lrp: ${{ args.lrp }}
      routes: ${{ args.routes }}
      timeout: ${{ args.healthyWithin }}
    idempotent: true
