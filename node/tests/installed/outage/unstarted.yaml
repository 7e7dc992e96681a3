where: {name: w1}
workspace: true
steps:
  claimed: mkdir claimed; test "$CAPSTAN_TRY" = 1
  # It fails without a process, after the node has accepted both tries.
  barrier: {needs: [], continue_on_error: true, run: [echo, "${{ request.id | int }}"]}
