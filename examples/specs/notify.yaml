# Posts a message to the incoming webhook of a chat, such as Slack or Mattermost.
#
#   capstan request start notify url=https://chat.example/hooks/abc text='hello' --wait
#
# Every reader of a request sees its args. For a real chat, run `capstan secret put chat/url`, delete the arg
# `url`, write `secrets.URL` for `args.url`, and add `secrets: {URL: chat/url}` to the step. Then these
# triggers report every failed request and every missed start:
#
# triggers:
#   failed: {after: request/*, state: FAIL, args: {text: "${{ event.name }} failed: ${{ event.url }}"}}
#   missed: {after: trigger/*, args: {text: "${{ event.name }} did not start: ${{ event.reason }}"}}
args:
  url: {pattern: 'https?://\S+', description: The URL of the webhook}
  text: {description: The message}
steps:
  post:
    http: {method: POST, url: "${{ args.url }}", body: {text: "${{ args.text }}"}}
    retry: {times: 5, wait: 2s, backoff: 2}
