# shellcheck shell=bash
# The stages of `run` for findings and alerts.

# Prints the messages of the trigger, except those about backups, which this cluster lacks.
messages() {
  local id
  for id in $(capstan request ls --type notify -o json | jq --raw-output 'reverse[].id'); do
    capstan request log "$id" --raw
  done | grep -v backups || true
}

doctor() {
  capstan cluster doctor || true
}

lose_node() {
  mkdir specs
  cat >specs/notify.yaml <<'END'
args: {text: }
triggers: {problem: {after: problem/*, args: {text: "${{ event.state }}: ${{ event.reason }}"}}}
steps: {post: {run: 'echo "$text"', where: {name: s1}}}
END
  capstan spec push --yes specs
  ip netns exec w1 ip route add blackhole 10.0.0.8/29
  await prints '^OPEN: node w1 is' messages
  prints '^so shop.internal is down' messages
  prints '^so service db of shop is down' messages
  prints '^  so shop.internal is down' doctor
  omits '^! .*(shop|pinned)' doctor
  omits '^! .*(shop|pinned)' eval 'capstan status || true'
  ip netns exec w1 ip route del blackhole 10.0.0.8/29
  await prints '^RESOLVED: node w1' messages
  prints '^2$' eval 'messages | grep -cE "^(OPEN|RESOLVED)"'

  prints 'held back for 10m' capstan node drain w1 --hold-alerts 10m
  prints 'held back for another' capstan node show w1
  prints 'alerts about node w1 waits' doctor
  capstan node undrain w1
  omits 'held back' capstan node show w1
}

remove_node() {
  capstan task create - <<<'{task_guid: last, domain: d, cell: w1, action: {run: {path: echo, args: [done], user: nobody}}}'
  await prints '^done' capstan task logs last
  on w1 systemctl stop capstan
  await capstan node remove w1 --lost --lose-volumes --yes
  await fails 'its node w1 was removed' capstan task logs last
  prints 'shop-data .*w1 \(removed\)' capstan volume ls
}
