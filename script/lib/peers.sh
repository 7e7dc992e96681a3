# shellcheck shell=bash
# The programs that Capstan works with in tests: a proxy, a certificate authority, an S3 server, a forge, a gRPC
# client and two OpenID providers. Source this file after common.sh and deps.sh.

# Debian lacks these, so they come from conda-forge.
TRAEFIK=traefik=3.7.1
SEAWEEDFS=seaweedfs=4.18
GITEA=gitea=1.25.5
GRPCURL=grpcurl=1.9.3
# Python with the messages of OTLP, as OpenTelemetry generates them.
OTLP_MESSAGES=opentelemetry-proto=1.45.1
# Debian's package would start a service.
PROMETHEUS=prometheus=2.34.0
# Debian has restic 0.14.
CURRENT_RESTIC=restic=0.18.1

# Puts the peers on PATH. Tests that lack one skip themselves.
use_peers() {
  provide "to test certificates" pebble openssl || true
  use_conda_package "$TRAEFIK" || true
  use_conda_package "$SEAWEEDFS" || true
}

# Puts Gitea and grpcurl on PATH, and returns whether it could. They come last, because Gitea brings its own git.
use_edge_peers() {
  local package before
  for package in "$GITEA" "$GRPCURL"; do
    before=$PATH
    use_conda_package "$package" || return
    PATH=$before:${PATH%%:*}
  done
}

# Puts Prometheus on PATH, and sets OTLP_PYTHON to a Python that can decode OTLP. Returns whether it could.
use_monitoring_peers() {
  OTLP_PYTHON=$(use_conda_package "$OTLP_MESSAGES" && command -v python3) || return
  export OTLP_PYTHON
  use_conda_package "$PROMETHEUS"
}

# Prints the directory of a current restic.
current_restic() (
  use_conda_package "$CURRENT_RESTIC" && echo "${PATH%%:*}"
)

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

# Puts oidc-provider into the cache, with the script of the tests that runs it. Returns whether it could.
ensure_oidc_provider() (
  local folder=$CACHE/tools/oidc-provider source=$ROOT/node/tests/providers
  provide "to test sign-in" node:nodejs npm && mkdir -p "$folder" && cd "$folder" || exit
  exec 9>"$folder.lock"
  flock 9
  # A test may be reading them.
  install --compare --mode=644 "$source"/{package.json,package-lock.json,oidc-provider.mjs} . || exit
  ! cmp --silent package-lock.json installed || exit 0
  say "installing oidc-provider from npm in $folder, once"
  rm -f installed
  npm ci --ignore-scripts --no-audit --no-fund --loglevel=error >&2 && cp package-lock.json installed
)

# Unpacks Debian's Glewlwyd into the cache, and installs its libraries. Installing the package itself would add a
# user, a database and a service. Returns whether it could.
ensure_glewlwyd() (
  local folder=$CACHE/tools/glewlwyd library missing=()
  provide "to test sign-in" sqlite3 openssl curl && have apt-cache && mkdir -p "$folder" && cd "$folder" || exit
  exec 9>"$folder.lock"
  flock 9
  [[ ! -e installed || $(ldd usr/bin/glewlwyd usr/lib/glewlwyd/*/*.so) == *"not found"* ]] || exit 0
  rm -rf installed usr ./*.deb
  # A new machine has no package lists before its first installation.
  apt-cache show glewlwyd &>/dev/null || install_packages "to test sign-in" sqlite3 || exit
  for library in $(LC_ALL=C apt-cache depends glewlwyd | awk '$1 == "Depends:" && $2 ~ /^lib/ { print $2 }'); do
    # Naming an installed package would upgrade it.
    [[ $(dpkg-query --show --showformat '${Status}' "$library" 2>/dev/null) == *"ok installed"* ]] || missing+=("$library")
  done
  ((${#missing[@]} == 0)) || install_packages "to run Glewlwyd" "${missing[@]}" || exit
  apt-get download -qq glewlwyd >&2 && dpkg --extract glewlwyd_*.deb . && touch installed
)
