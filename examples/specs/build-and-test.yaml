# Clones a git repository, builds it and runs its tests. The machines need git and make.
#
#   capstan request start build-and-test url=https://git.example.com/shop.git --wait
args:
  url: {pattern: 'https?://\S+', description: The URL of the repository}
  branch: main
workspace: true                        # all steps share one directory on one machine
steps:
  fetch: git clone --branch "$branch" "$url" .
  build: make
  test: make check
