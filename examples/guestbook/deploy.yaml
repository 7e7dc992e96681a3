# Builds, tests and deploys each push to main. Copy it to your specs, and run `capstan secret put guestbook/hook`.
# Give your git server that secret, and the URL of /cluster/v1/hooks/deploy/push. The machines need git and buildah.
# With `spec push --project guestbook`, it is named guestbook-deploy, and `fetch` needs an `image` that has git.
title: ${{ args.commit[:8] }}
args: {url: {pattern: 'https?://\S+'}, commit: {pattern: '[0-9a-f]{40}'}}
triggers:
  push:
    webhook: guestbook/hook
    if: body.ref == 'refs/heads/main'
    args: {url: "${{ body.repository.clone_url }}", commit: "${{ body.after }}"}
limit: 1
workspace: true
steps:
  fetch: git clone --quiet "$url" . && git checkout --quiet "$commit"
  web: {build: {context: ., name: guestbook-web}}
  test:
    image: ${{ steps.web.image }}
    services: {db: {image: "postgres:16", env: {POSTGRES_PASSWORD: test}, ports: [5432]}}
    env: {PGHOST: db, PGUSER: postgres, PGPASSWORD: test}
    run: cd /app && python -m unittest
  ship:
    compose: {project: guestbook, images: {web: "${{ steps.web.image }}"}}
    secrets: {DB_PASSWORD: compose/guestbook/db}
