# A pipeline for the pictures of the manual; see script/ui-images.
args:
  version: {pattern: '\d+\.\d+\.\d+'}
steps:
  build: sleep 3; echo "built shop/web:$version"
  test: {needs: [build], run: sleep 4; echo "214 tests passed"}
  lint: {needs: [build], run: sleep 2; echo "no findings"}
  migrate:
    each: [eu, us, asia]
    parallel: 2
    run: sleep 1.5; echo "migrated $item"
  staging: sleep 2; echo "staging runs $version"
  confirm: {approve: "Release to production?"}
  production: echo "production runs $version"
