# Tests each pushed commit against a PostgreSQL of its own. docs/guides/builds.md explains it.
# A machine needs git and cell.images, and the repository a script test.sh that writes report.xml.
#
#   capstan secret put ci/hook          # the secret of the webhook /cluster/v1/hooks/ci/push
#   capstan spec push DIRECTORY         # with this file beside your other specs
title: "${{ args.branch }} ${{ args.commit[:8] }}"
args:
  url: {pattern: 'https?://\S+', description: The URL of the repository}
  branch: main
  commit: {pattern: '[0-9a-f]{40}'}
triggers:
  push:
    webhook: ci/hook
    # The deletion of a branch is a push too.
    if: body.ref is startingwith 'refs/heads/' and body.after != '0000000000000000000000000000000000000000'
    args:
      url: ${{ body.repository.clone_url }}
      branch: ${{ body.ref[11:] }}
      commit: ${{ body.after }}
workspace: true
steps:
  fetch: git clone --quiet "$url" . && git checkout --quiet "$commit"
  test:
    image: postgres:16                 # it has psql; use the image of your language
    services:
      db: {image: "postgres:16", env: {POSTGRES_PASSWORD: test}, ports: [5432]}
    env: {DATABASE_URL: "postgres://postgres:test@db/postgres"}
    cache: {downloads: /root/.cache}
    memory_mb: 512                     # with its services; the machine needs cgroups for it
    run: ./test.sh
    artifacts: [report.xml]            # also if the step fails
