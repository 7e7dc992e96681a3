# Deploys a preview of each pull request, and removes it with its data when the pull request closes.
# docs/guides/compose.md explains it. The repository needs a compose.yaml whose service `web` has a `build`.
#
#   capstan project create preview --host '*.preview.example.com'
#   capstan project set preview --allow-volume-removal
#   capstan secret put preview/hook     # the secret of the webhook /cluster/v1/hooks/preview-pull/changed
#   capstan spec push --project preview DIRECTORY
title: "${{ args.action }} ${{ args.number }}"
args:
  action: {pattern: 'opened|reopened|synchronize|synchronized|closed'}
  number: {pattern: '[0-9]+'}
  url: {pattern: 'https?://\S+'}
  commit: {pattern: '[0-9a-f]{40}'}
# A newer event stops the request of an older one. So no slow build brings a closed preview back.
limit: {by: [number], supersede: running}
triggers:
  changed:
    webhook: hook
    # The code of a fork comes from strangers.
    if: >-
      event.name == 'pull_request' and body.pull_request.head.repo.id == body.repository.id
      and body.action in ['opened', 'reopened', 'synchronize', 'synchronized', 'closed']
    args:
      action: ${{ body.action }}
      number: ${{ body.number }}
      url: ${{ body.repository.clone_url }}
      commit: ${{ body.pull_request.head.sha }}
steps:
  deploy:
    if: args.action != 'closed'
    workspace: true
    steps:
      fetch:
        image: buildpack-deps:bookworm-scm
        run: git clone --quiet "$url" . && git checkout --quiet "$commit"
      web: {build: {context: ., name: preview-web}}
      up:
        compose: {project: "preview-${{ args.number }}", images: {web: "${{ steps.web.image }}"}, remove_orphans: true}
        # For `hosts: ["${HOST}"]` in the x-capstan of a service.
        env: {HOST: "${{ args.number }}.preview.example.com"}
  remove:
    if: args.action == 'closed'
    needs: []
    compose: {project: "preview-${{ args.number }}", down: true, volumes: true}
