description: Uses the keys of cluster version 6, and waits for an approval
args: {branch: main, contained: false}
limit: {by: [branch], supersede: waiting}
umask: "007"
triggers:
  push: {webhook: shop/hook, if: event.name == 'push', paths: [backend, "!**/*.md"]}
steps:
  build:
    run: echo cached >cache/file
    cache: {"things-${{ args.branch }}": cache}
  group:
    continue_on_error: true
    steps:
      fails: exit 3
  # The frame stores these steps, but no cell has to run images.
  contained:
    if: args.contained
    workspace: true
    steps:
      test:
        run: "true"
        services: {db: {image: "registry.invalid/db:1", ports: ["15432:5432"]}}
      deploy: {compose: {project: stack, atomic: true, message: Größe, hide_data: true, replace_data: true}}
      migrate: {compose: {project: stack, run: [web, migrate]}}
  gate: {approve: Ship it?}
  ship: umask
