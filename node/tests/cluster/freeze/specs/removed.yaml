description: Is paused, and then removed by a push
triggers:
  yearly: {cron: "0 0 1 1 *"}
steps:
  nothing: "true"
