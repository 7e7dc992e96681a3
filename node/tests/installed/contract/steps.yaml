# Each probe prints `probe NAME=RESULT`. The second step uses what the first has left.
where: {name: w1}
workspace: true
umask: "022"
files: [tool.sh]
secret_files: {key: rows/ssh-key}
env: {EMAIL: ann@example.com, GIT_AUTHOR_NAME: Ann, GIT_COMMITTER_NAME: Ann, npm_config_offline: "true"}
steps:
  first: |
    probe() { echo "probe $1=$(if sh -c "$2" >/dev/null 2>&1; then echo "$3"; else echo "$4"; fi)"; }
    if [ -n "${BASH_VERSION-}" ]; then echo probe shell=bash; else echo probe shell=sh; fi
    if false | true; then echo probe pipefail=no; else echo probe pipefail=yes; fi
    case $- in *e*u* | *u*e*) echo probe errexit-nounset=yes ;; esac
    echo "probe umask=$(umask)"
    echo "probe secret-mode=$(stat -Lc %a "$CAPSTAN_SECRETS/key")"
    echo "probe ssh=$(ssh-keygen -yf "$CAPSTAN_SECRETS/key" | cut -d ' ' -f 1)"
    probe directory 'test "$PWD" = /capstan/work' /capstan/work other
    probe stdin 'test -z "$(cat)"' empty open
    probe terminal 'test -t 0 || (: </dev/tty)' yes no
    # The C library keeps the signals from 32 on for itself.
    probe ignored-signals 'grep -E "^SigIgn:.*[08]0000000$" /proc/self/status' none some
    echo "probe blocked-signals=$(sed -n 's/^SigBlk:.*\(.\{8\}\)$/\1/p' /proc/self/status)"
    probe owns-files 'test -O . -a -O tool.sh && chmod 700 tool.sh' yes no
    probe home 'mkdir -p "$HOME/.cache/probe"' writable closed
    probe tmp 'rm "$(mktemp)"' writable closed
    probe secret-writable 'echo x >>"$CAPSTAN_SECRETS/key"' yes no

    printf 'app: source\n\tcp source app\n' >Makefile
    touch -d 2001-01-01 source
    make --quiet
    touch set-id private && chmod 4755 set-id && chmod 600 private && ln private twin
    git init --quiet && git add Makefile source && git commit --quiet --message First
    python3 -m venv venv
    mkdir -p library package/DEBIAN
    printf '#!/usr/bin/env node\nconsole.log("hello")\n' >library/main.js
    echo '{"name": "hello", "version": "1.0.0", "bin": "main.js"}' >library/package.json
    echo '{}' >package.json
    npm install --no-audit --no-fund --install-links ./library
    printf 'Package: a\nVersion: 1\nArchitecture: all\nMaintainer: Ann <ann@example.com>\nDescription: a\n' >package/DEBIAN/control
    echo page >package/page
  second: |
    git clone --quiet . copy && git diff --exit-code && git -C copy fsck && echo probe git=clean
    make --question && echo probe make=up to date
    echo "probe times=$(date -r source +%Y)"
    echo "probe modes=$(stat -c %a set-id) $(stat -c %a private)"
    test private -ef twin && echo probe hard-link=kept
    echo "probe venv=$(venv/bin/pip --version | cut -d ' ' -f 1)"
    echo "probe npm=$(npm exec hello)"
    dpkg-deb --build --root-owner-group package a.deb
    echo "probe dpkg-deb=$(dpkg-deb --contents a.deb | awk '/page/ { print $1, $2 }')"
  stopped:
    artifacts: [saved]
    run: |
      mkdir saved
      trap 'touch saved/script; exit 1' TERM
      setsid ./tool.sh daemon 2 &
      ./tool.sh tool 1 &
      until [ -e daemon.ready ] && [ -e tool.ready ]; do sleep 0.1; done
      echo stop me >>"$CAPSTAN_STATUS"
      sleep 600
finally:
  clear: rm -rf saved
  show: {inputs: [stopped], run: echo probe stop=$(ls saved)}
