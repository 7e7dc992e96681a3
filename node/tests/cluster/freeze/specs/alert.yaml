description: Follows one incident. Others begin and end when the nodes start again, and must start no request
args:
  state:
triggers:
  down: {after: problem/lrp/stranded, args: {state: "${{ event.state }}"}}
steps:
  tell: echo "$state"
