description: Runs on the worker until that is lost
where: {role: gpu}
steps:
  sleeps: {run: echo started; exec sleep 100000, grace: 0s}
