# Ships a version of a web server, and reports the result. Replace each `echo` with your own command.
#
#   capstan request start release version=1.2.3 --wait
args:
  version: {pattern: '\d+\.\d+\.\d+', description: The version to ship}
  chat: {default: "", description: The URL of a chat's webhook}
  api: {default: "", description: "The URL of a node, to find an instance for a smoke test"}
limit: 1                               # a second release waits
steps:
  build: echo "building $version"
  migrate:
    run: echo "migrating the database to $version"
    retry: {times: 3, wait: 5s}
  deploy:
    apply:
      name: shop
      run: python3 -m http.server "$PORT"
      env: {VERSION: "${{ args.version }}"}
      ports: [8080]
      health: {http: /}
  test:
    if: args.api != ''
    steps:
      # To send a token, add `secrets: {TOKEN: NAME}` here, and the header "Authorization: Bearer ${{ secrets.TOKEN }}".
      find: {http: "${{ args.api }}/cluster/v1/endpoints/shop"}
      smoke:
        http: http://${{ steps.find.json.endpoints[0].address }}:${{ steps.find.json.endpoints[0].port }}/
        retry: {times: 5, wait: 2s}
finally:
  notify:
    if: args.chat != ''
    request: notify
    with: {url: "${{ args.chat }}", text: "release ${{ args.version }}: ${{ request.state }}"}
