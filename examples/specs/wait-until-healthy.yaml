# Waits until a service is healthy and stays healthy.
#
#   capstan request start wait-until-healthy url=http://127.0.0.1:8099/ --wait
#
# Run `python3 -m http.server 8099` some seconds later. Without a server the request fails after 31 tries.
args:
  url: {description: The URL to poll; a status of 2xx means healthy}
  settleTime: {type: number, default: 2000, description: Milliseconds for which it must stay healthy}
steps:
  # A retry of the group repeats all its steps. So a service that responds once and then crashes does not pass.
  healthy:
    retry: {times: 30, wait: 2s}
    steps:
      first: {http: {url: "${{ args.url }}", timeout: 5s}, idempotent: true}
      settle: {sleep: "${{ args.settleTime }}ms"}
      second: {http: {url: "${{ args.url }}", timeout: 5s}, idempotent: true}
