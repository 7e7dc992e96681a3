# Downloads a file and checks it, with a job type of its own: a shell script.
#
#   seq 100000 >/tmp/release.txt
#   capstan request start fetch-artifact url=file:///tmp/release.txt to=/tmp/fetched.txt \
#     sha256="$(sha256sum </tmp/release.txt | cut -d ' ' -f 1)" --wait
#
# Result: /tmp/fetched.txt appears, whole or not at all. With a wrong checksum the job fails four times, the
# request ends FAIL, and no file stays behind. An invalid arg, such as a short checksum, is refused with 400
# when the request is created.
#
# The type fetch-file is the executable ../jobs/fetch-file. A shell-command could not do this, because it
# takes all its words from one arg.
sequences:
  fetch-artifact:
    request: true
    args:
      required:
        - name: url
          desc: URL of the file; http, https or file
        - name: to
          desc: Absolute path for the file, in an existing directory on the node that runs the request
        - name: sha256
          desc: Checksum of the file, 64 hexadecimal digits
      static:
        - name: showCommand
          default: sha256sum
    nodes:
      # A retry helps after a network error, or if the file was replaced during the download.
      fetch:
        category: job
        type: fetch-file
        args:
          - expected: url
          - expected: to
          - expected: sha256
        deps: []
        retry: 3
        retryWait: 2s
      # Writes the checksum to the log of the request. `to` cannot be an option: fetch-file accepts only an
      # absolute path without whitespace.
      show:
        category: job
        type: shell-command
        args:
          - expected: cmd
            given: showCommand
          - expected: args
            given: to
        deps: [fetch]
