# Downloads a file and verifies its checksum.
#
#   seq 100000 >/tmp/release.txt
#   capstan request start fetch-artifact url=file:///tmp/release.txt to=/tmp/fetched.txt \
#     sha256="$(sha256sum </tmp/release.txt | cut -d ' ' -f 1)" --wait
#
# Result: /tmp/fetched.txt appears atomically. With a wrong checksum the step fails four times, and leaves no
# file behind. An arg that does not match its pattern gets 400.
args:
  url: {pattern: '(https?://|file:///)\S+', description: The URL of the file}
  to: {pattern: '/\S*[^/\s]', description: An absolute path in an existing directory}
  sha256: {pattern: '[0-9a-fA-F]{64}', description: The checksum of the file}
steps:
  fetch:
    run: |
      matches() { [[ -f $1 && $(sha256sum <"$1") == "${sha256,,}  -" ]]; }
      matches "$to" && exit
      part=$to.$CAPSTAN_REQUEST_ID.part
      trap 'rm -f "$part"' EXIT
      curl --fail --silent --show-error --location --globoff --connect-timeout 10 --speed-time 60 \
        "$url" >"$part"
      matches "$part" || { echo "$url does not have the checksum $sha256" >&2; exit 1; }
      sync "$part"
      mv --no-target-directory "$part" "$to"
    retry: {times: 3, wait: 2s}
    idempotent: true
  show: [sha256sum, "${{ args.to }}"]
