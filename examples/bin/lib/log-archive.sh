# Sourced by the scripts for logs: checks their argument, and names their files.
# shellcheck shell=sh

fail() {
  printf '%s: %s\n' "${0##*/}" "$1" >&2
  exit 1
}

# Sets dir, archive and manifest from the arguments of the command.
open_log_archive() {
  [ "$#" -eq 1 ] || fail "expected one argument, a directory without blanks, got $#"
  case $1 in
    /*) ;;
    *) fail "expected an absolute path, got '$1'" ;;
  esac
  [ -d "$1" ] || fail "there is no directory '$1' on $(uname -n)"
  dir=$(cd "$1" && pwd -P)
  [ "$dir" != / ] || fail "the root directory has no place beside it for an archive"
  archive=$dir.logs.tar.gz
  # shellcheck disable=SC2034 # read by the scripts that source this
  manifest=$dir.logs.sha256
}

# Makes a folder for unfinished files, and deletes it when the script ends, also after the SIGTERM of a
# stopped request. The folder is beside the archive, so that a finished file needs only a rename.
open_work_folder() {
  work=$(mktemp -d "$archive.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
}
