# Tests the pushes and pull requests of a private repository, and ships the newest commit of main. status.yaml tells the
# forge how each run has ended. docs/guides/builds.md explains both. Put your forge and your repository into their URLs.
#
#   capstan secret put shop/hook        # the secret of the webhooks /cluster/v1/hooks/shop-build/push and …/pull
#   capstan secret put shop/forge       # a token that may read the repository, and write commit statuses
#   capstan spec push --project shop DIRECTORY
title: "${{ args.ref }} ${{ args.commit[:8] }}"
args: {ref: main, commit: {pattern: '[0-9a-f]{40}'}}
limit: {by: [ref], supersede: running}
triggers:
  push:
    webhook: hook
    if: event.name == 'push' and body.ref == 'refs/heads/main'
    paths: ["!docs"]
    args: {commit: "${{ body.after }}"}
  pull:
    webhook: hook
    # The code of a fork comes from strangers.
    if: >-
      event.name == 'pull_request' and body.action in ['opened', 'reopened', 'synchronize', 'synchronized']
      and body.pull_request.head.repo.id == body.repository.id
    args: {ref: "pull/${{ body.number }}", commit: "${{ body.pull_request.head.sha }}"}
image: buildpack-deps:bookworm-scm     # use the image of your language for the tests
shell: bash                            # it notices a failure before '|'
workspace: true
steps:
  pending:
    request: status
    with: {commit: "${{ args.commit }}", state: pending, url: "${{ request.url }}"}
    continue_on_error: true
  fetch:
    secrets: {TOKEN: forge}
    # With a helper, the token is in no file and in no command line.
    run: |
      git init --quiet
      git -c credential.helper='!f() { echo username=ci; echo "password=$TOKEN"; }; f' \
        fetch --quiet --depth 1 https://git.example.com/acme/shop.git "$commit"
      git checkout --quiet FETCH_HEAD
  test: {run: bash test.sh | tee test.log, artifacts: [test.log]}
  ship: {if: args.ref == 'main', run: bash ship.sh}
