# Downloads a file and verifies its checksum, with a plugin: the shell script ../jobs/fetch-file.
#
#   seq 100000 >/tmp/release.txt
#   capstan request start fetch-artifact url=file:///tmp/release.txt to=/tmp/fetched.txt \
#     sha256="$(sha256sum </tmp/release.txt | cut -d ' ' -f 1)" --wait
#
# Result: /tmp/fetched.txt appears atomically. With a wrong checksum the step fails four times, and leaves no
# file behind. The plugin rejects an invalid arg, such as a short checksum, with 400.
args:
  url: {description: "The URL of the file: http, https or file"}
  to: {description: An absolute path in an existing directory}
  sha256: {description: The checksum of the file}
steps:
  fetch:
    uses: fetch-file
    with: {url: "${{ args.url }}", to: "${{ args.to }}", sha256: "${{ args.sha256 }}"}
    retry: {times: 3, wait: 2s}
  show: [sha256sum, "${{ args.to }}"]
