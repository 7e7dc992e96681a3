description: Runs on the worker until that is lost
where: {role: gpu}
steps:
  sleeps: {run: exec sleep 100000, grace: 0s}
