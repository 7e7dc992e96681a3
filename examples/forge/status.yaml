# Sets the status of a commit, also after a run of build.yaml that was superseded before it began. The URL is that of Gitea
# and Forgejo. GitHub takes the same body at https://api.github.com/repos/acme/shop/statuses/COMMIT.
args: {commit: {pattern: '[0-9a-f]{40}'}, state: {choices: [pending, success, failure, error]}, url: , text: ""}
triggers:
  ended:
    after: request/build
    args:
      commit: ${{ args.commit }}
      state: ${{ 'success' if event.state == 'COMPLETE' else 'failure' if event.state == 'FAIL' else 'error' }}
      url: ${{ event.url }}
      text: ${{ event.reason[:140] }}
steps:
  post:
    http:
      method: POST
      url: https://git.example.com/api/v1/repos/acme/shop/statuses/${{ args.commit }}
      headers: {Authorization: "token ${{ secrets.TOKEN }}"}
      body: {context: capstan, state: "${{ args.state }}", target_url: "${{ args.url }}", description: "${{ args.text }}"}
    secrets: {TOKEN: forge}
    retry: {times: 5, wait: 2s, backoff: 2}
