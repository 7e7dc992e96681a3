# shellcheck shell=bash
# The programs that Capstan works with in tests: a proxy, a certificate authority and an S3 server. Source this file
# after common.sh and deps.sh.

# Debian lacks these, so they come from conda-forge.
TRAEFIK=traefik=3.7.1
SEAWEEDFS=seaweedfs=4.18

# Puts the peers on PATH. Tests that lack one skip themselves.
use_peers() {
  provide "to test certificates" pebble openssl || true
  use_conda_package "$TRAEFIK" || true
  use_conda_package "$SEAWEEDFS" || true
}

# Puts the programs of the package $1, as NAME=VERSION, on PATH. Installs it into the cache first, and returns whether
# it could.
use_conda_package() {
  local folder=$CACHE/tools/${1/=/-}
  if [[ ! -e $folder/installed ]]; then
    if ! have micromamba; then
      say "cannot install $1 from conda-forge without micromamba"
      return 1
    fi
    say "installing $1 from conda-forge in $folder, once"
    mkdir -p "$CACHE/tools"
    (
      flock 9
      [[ ! -e $folder/installed ]] || exit 0
      rm -rf "$folder"
      micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "$1" >&2 &&
        touch "$folder/installed"
    ) 9>"$folder.lock" || return
  fi
  PATH=$folder/bin:$PATH
}
