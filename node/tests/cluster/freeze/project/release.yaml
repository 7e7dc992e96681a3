description: Uses the keys of cluster version 5, and waits for an approval
title: Release ${{ args.version }}
args: {version: "7", contained: false}
schedule: "0 0 29 2 *"
steps:
  pack:
    run: mkdir dist; echo "packed $version" >dist/notes; echo cached >cache/file
    artifacts: [dist]
    cache: {things: cache}
    grace: 2m
  # The frame stores these steps, but no cell has to run images.
  contained:
    if: args.contained
    workspace: true
    steps:
      image: {build: {context: ., name: mall-web, target: last, args: {A: b}}}
      test:
        image: "${{ steps.image.image }}"
        run: "true"
        memory_mb: 64
        cpu_millis: 500
        services: {db: {image: "registry.invalid/db:1", env: {A: b}, ports: [5432]}}
      migrate: {run: "true", volumes: [{name: mall-data, path: data}]}
      deploy: {compose: {project: mall, images: {web: "${{ steps.image.image }}"}}}
  gate: {approve: Ship it?}
  ship: {run: cat dist/notes, inputs: [pack]}
