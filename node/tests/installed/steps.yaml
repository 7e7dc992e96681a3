# Each key of the steps format. table.rs describes this file. The files in specs/ lie beside each row.

--- # isolation
description: Shows who runs a step
steps:
  who: |
    echo "$(id -un) on $CAPSTAN_MACHINE_NAME"
    test -z "$(ls -A)"
    test ! -r /var/lib/capstan/admin-token
    test ! -r /etc/capstan/capstan.toml
    if [ $KIND = image ]; then exec test -e /www/index.html; fi
    test "$(id -un)" = capstan-work
    grep -P '^NoNewPrivs:\t1$' /proc/self/status
    grep -P '^CapEff:\t0+$' /proc/self/status
#$ prints " on $MACHINE" start
#$ prints 'Shows who runs a step' api "/ui/start/$ID"

--- # long-output
secrets: {PASSWORD: rows/password}
steps:
  build: echo "first $PASSWORD"; seq 200000
#$ id=$(detach "$ID") && capstan request wait "$id" && capstan request log "$id" --raw | cmp - <(echo 'first ***'; seq 200000)

--- # args
args:
  version: {pattern: '\d+\.\d+', description: The version}
  stage: {choices: [staging, production], default: staging}
  count: {type: number, default: 2}
steps:
  script: echo "both=$version $stage" >>"$CAPSTAN_OUTPUT"
  list: {run: [echo, "${{ steps.script.both }}", "${{ args.count + 1 }}"]}
#$ prints '1.2 staging 3' start version=1.2
#$ fails version start version=one
#$ fails stage start version=1.2 stage=other

--- # title
title: $ID <b>${{ args.branch }}
args: {branch: main}
steps: {work: "true"}
#$ id=$(detach "$ID" branch=$'two\nlines')
#$ capstan request wait "$id"
#$ prints "^title +$ID <b>two lines" capstan request show "$id"
#$ prints "$ID <b>two lines" capstan request ls --type "$ID"
#$ for page in "?type=$ID" "/$id"; do prints "$ID &lt;b&gt;two lines" api "/ui/requests$page"; done
#$ prints "was created: $ID <b>two lines" capstan event ls --request "$id"

--- # resources
args: {size: 1M}
steps:
  fill:
    memory_mb: 200
    cpu_millis: 900
    run: dd if=/dev/zero of=/dev/null bs="$size" count=1 || true
#$ # A host with cgroup v1 has no controllers for its machines. There the step must not run.
#$ if api "/cluster/v1/cells/$CELL" | jq --exit-status '[.. | .unlimited? // empty | .[]] != []'; then
#$   id=$(detach "$ID")
#$   await prints "$MACHINE cannot limit" capstan request show "$id"
#$   exec capstan request stop "$id"
#$ fi
#$ start size=100M
#$ fails 'ran out of memory' start size=300M

--- # mounts
steps:
  count:
    volumes: [{name: $ID, path: $TOPdata}, {host: /run/shared/$ID, path: $TOPhost}]
    run: |
      echo start >>$TOPdata/starts
      cp $TOPdata/starts $TOPhost/
      until [ -e $TOPhost/go ]; do sleep 1; done
#$ fails "volume.* $ID" start
#$ capstan volume create "$ID" --cell "$MACHINE"
#$ id=$(detach "$ID")
#$ await test -s "$DIR/starts"
#$ prints "request $id" capstan volume ls
#$ fails "request $id" capstan volume rm "$ID" --yes
#$ touch "$DIR/go"
#$ capstan request wait "$id"
#$ start
#$ prints 2 grep -c start "$DIR/starts"
#$ capstan volume rm "$ID" --yes

--- # read-only, needs an image
steps:
  write:
    volumes: [{host: /run/shared/$ID, path: $TOPhost, read_only: true}]
    run: touch $TOPhost/new
#$ fails 'Read-only file system' start

--- # artifacts
steps:
  build:
    run: |
      umask 077
      mkdir -p dist/cache
      printf '#!/bin/sh\necho built\n' >dist/app
      chmod +x dist/app
      ln -s app dist/link
    artifacts: [dist, "!**/cache"]
  test:
    where: {name: s2}
    inputs: [build]
    run: test ! -e dist/cache && dist/link >dist/report.xml && exit 3
    artifacts: "**/*.xml"
finally:
  publish: {inputs: [test], run: "echo published >>dist/report.xml; echo $(cat dist/report.xml)"}
#$ id=$(detach "$ID")
#$ not capstan request wait "$id"
#$ prints 'built published' capstan request log "$id"
#$ capstan request download "$id" --dir "$DIR"
#$ prints built cat "$DIR/test/dist/report.xml"
#$ api "/cluster/v1/requests/$id/artifacts/build" | prints dist/link tar -tz
#$ fails 401 get --insecure "https://10.0.0.11:8641/cluster/v1/requests/$id/artifacts/build"

--- # bad-artifacts
steps:
  bad:
    run: |
      mkdir a b && touch a/x b/x && chmod 0 a && chmod 400 b
      mkfifo c && ln -s /tmp d && echo kept >report
    artifacts: .
finally:
  show: {inputs: [bad], run: echo "report $(cat report)"}
#$ fails 'report kept' start

--- # artifacts-of-a-killed-step
steps:
  hung:
    run: trap '' TERM; umask 077; echo half >report; echo hanging >>"$CAPSTAN_STATUS"; sleep 600
    artifacts: [report]
#$ id=$(detach "$ID")
#$ await prints hanging capstan request show "$id"
#$ capstan request stop "$id"
#$ not capstan request wait "$id"
#$ capstan request download "$id" --dir "$DIR"
#$ prints half cat "$DIR/hung/report"

--- # shared-artifacts
workspace: true
steps:
  beside: touch begun; until [ -e packed ]; do sleep 1; done
  private:
    needs: []
    run: until [ -e begun ]; do sleep 1; done; echo mine >key; chmod 600 key
    artifacts: [key]
    continue_on_error: true
  after: {needs: [private], run: touch packed}
#$ id=$(detach "$ID")
#$ capstan request wait "$id"
#$ capstan request download "$id" --dir "$DIR"
#$ prints mine cat "$DIR/private/key"
#$ prints 600 stat -c %a "$DIR/private/key"

--- # surroundings
files: [tools]
env: {WORD: outer}
secrets: {PASSWORD: rows/password}
secret_files: {key: rows/password}
shell: sh
dir: tools
steps:
  defaults: |
    test -z "${BASH_VERSION-}"
    test "$(./hello.sh) $WORD" = "hello from tools outer"
    test "$PASSWORD $(cat "$CAPSTAN_SECRETS/key")" = "correct-horse correct-horse"
    echo "masked: $PASSWORD"
  own:
    env: {WORD: inner}
    secrets: {OTHER: rows/password}
    secret_files: {other: rows/password}
    shell: sh -ef
    dir: .
    run: |
      test "$(echo *) $WORD" = "* inner"
      test -x tools/hello.sh
      test "$OTHER $(cat "$CAPSTAN_SECRETS/other")" = "correct-horse correct-horse"
#$ prints 'masked: \*\*\*' start

--- # cache
args: {before: none, then: "true"}
steps:
  count:
    cache: {runs: deep/kept}
    run: |
      test "$(cat deep/kept/private/runs || echo none)" = "$before"
      mkdir -p -m 700 deep/kept/private && printf x >>deep/kept/private/runs
      eval "$then"
#$ start
#$ fails 'exit' start before=x then=false
#$ start before=xx
#$ fails 'exit|signal' start before=xxx 'then=kill -9 $$'
#$ prints 'cannot keep the cache at deep/kept' start 'then=rm -r deep && ln -s /tmp deep'
#$ start

--- # cache-of-a-stopped-step
args: {then: "true"}
steps:
  count: {cache: {runs: kept}, run: 'printf x >>kept/runs; echo "runs=$(cat kept/runs)."; eval "$then"'}
#$ interrupt() {
#$   id=$(detach "$ID" 'then=setsid sleep 600 & echo "hang"ing >>"$CAPSTAN_STATUS"; sleep 600')
#$   await prints hanging capstan request show "$id"
#$   capstan request stop "$id"
#$   fails STOPPED capstan request wait "$id"
#$ }
#$ interrupt
#$ prints 'runs=xx\.' start
#$ fails 'runs=xxx\.' start 'then=exit 255'
#$ interrupt
#$ fails 'runs=xxxxx\.' start then=false
#$ prints 'runs=x\.' start

--- # cache-of-a-later-request
args: {commit: }
steps:
  wait: {if: args.commit == 'slow', approve: Build?}
  build: {cache: {objects: out}, run: 'echo "found=$(ls out)."; touch "out/$commit"'}
#$ slow=$(detach "$ID" commit=slow)
#$ await prints 'Build\?' capstan request show "$slow"
#$ start commit=quick
#$ capstan request approve "$slow" && capstan request wait "$slow"
#$ prints 'found=\.' capstan request log "$slow"
#$ prints 'found=slow\.' start commit=next

--- # cache-names
args: {branch: main}
steps:
  test:
    each: [a, b]
    parallel: 1
    cache: {"of-${{ args.branch }}": kept}
    run: printf "$item" >>kept/runs; echo "runs=$(cat kept/runs)."
#$ prints 'runs=b\.' start
#$ prints 'runs=bb\.' start
#$ prints 'runs=b\.' start branch=other
#$ fails 'no request type' capstan spec clear-caches "$ID-typo"
#$ capstan spec clear-caches "$ID"
#$ prints 'runs=b\.' start

--- # umask
umask: "002"
steps:
  show: touch file; stat -c 'mode %a' file
#$ prints 'mode 664' start

--- # links
steps:
  test:
    run: mkdir -p out/run && echo ok >out/run/log && ln -s "$PWD/out/run" out/latest
    artifacts: [out]
  show: {inputs: [test], run: cat out/latest/log}
  lone: {run: touch lib.so.1 && ln -s lib.so.1 lib.so, artifacts: ["*.so"]}
#$ fails "job lone .*'lib.so' leads through a link" start

--- # linked-files
workspace: true
steps:
  link: |
    touch -d 2001-01-01 inner && ln inner twin
    test $KIND = image || { echo x >../outer && ln ../outer linked; }
  own: {image: web, run: "test -O inner -a inner -ef twin && { test ! -e linked || { chmod 600 linked && echo y >>linked; }; }"}
  after: test $KIND = image || test "$(stat -c '%U %a %s' ../outer)" = 'capstan-work 640 2'
#$ start

--- # same-image
workspace: true
steps:
  report: {image: busybox, run: echo new >input, artifacts: [input]}
  stage: {image: busybox, run: "rm input; mkdir data; chown 1000:1000 data; touch tool; chmod 4755 tool; chmod 700 ."}
  pack:
    image: busybox
    inputs: [report]
    cache: {kept: kept}
    run: umask 077; echo x >>kept/private; echo $(stat -c %u:%a data tool input) $(cat kept/private)
  aside: {needs: [stage], image: busybox, run: chmod +x tool}
#$ prints '1000:755 0:4755 0:644 x$' start
#$ prints '0:644 x x$' start

--- # plugin-after-an-image
workspace: true
steps:
  group:
    image: busybox
    steps:
      make: mkdir -m 700 private
      use: {uses: shell-command, with: {cmd: touch, args: private/file}}
#$ start

--- # order-of-streams
steps:
  test: {each: ["3.10", "3.11"], run: 'echo "one $item"; sleep 1; echo two >&2; sleep 1; echo three'}
  slow: echo so far; sleep 600
#$ id=$(detach "$ID")
#$ await prints 'so far' capstan request log "$id" slow
#$ prints '^one 3.11 two three $' eval "capstan request log $id 'test[3.11]' --raw | tr '\n' ' '"
#$ prints '^test\[3.10\] ' capstan request log "$id"
#$ capstan request stop "$id"

--- # old-approval
args: {commit: }
steps:
  gate: {approve: Ship?}
#$ old=$(detach "$ID" commit=a) new=$(detach "$ID" commit=b)
#$ await capstan request approve "$new"
#$ prints "warning: the later run $new" capstan request approve "$old"

--- # supersede
limit: {supersede: running}
args: {seconds: 600}
steps:
  ship: sleep "$seconds"
#$ old=$(detach "$ID")
#$ start seconds=0
#$ prints '^outdated +superseded by ' capstan request show "$old"

--- # build
args: {then: "true"}
workspace: true
steps:
  fetch: |
    mkdir src && echo hello >src/file && cat >src/Recipe <<'END'
    FROM busybox AS one
    RUN --mount=type=secret,id=PASSWORD echo "masked: $(cat /run/secrets/PASSWORD)" && date >/built
    FROM busybox AS two
    COPY --from=one /built /
    COPY file /
    ARG THEN
    RUN chown 999:998 /file && ! unshare -U true && eval "$THEN"
    HEALTHCHECK CMD test -e /built
    FROM no/such-image
    END
  image:
    build: {context: src, name: $ID, dockerfile: Recipe, target: two, args: {THEN: "${{ args.then }}"}}
    secrets: {PASSWORD: rows/password}
  test: {image: "${{ steps.image.image }}", run: 'test "$(stat -c %u:%g:%a /file) $(cat /file)" = "999:998:644 hello"'}
#$ prints 'masked: \*\*\*' start | tee "$DIR/first"
#$ [[ $KIND = host ]] || exit 0
#$ id=$(detach "$ID" 'then=setsid sleep 6262 & echo hang"ing"; sleep 6262')
#$ grep -q hanging < <(timeout 120 capstan request log --follow "$id")
#$ capstan request stop "$id" && fails STOPPED capstan request wait "$id"
#$ not on "$MACHINE" sh -c 'grep -qzx "626[2]" /proc/[0-9]*/cmdline'
#$ prints "$(grep -om1 'image=images.capstan/.*' "$DIR/first" || echo no-image)" start
#$ on "$MACHINE" grep -rq 'test -e /built' /var/lib/capstan-work/images/images

--- # failed-build
workspace: true
steps:
  fetch: printf 'FROM scratch\nCOPY --link missing /' >Dockerfile
  image: {build: .}
#$ fails 'line 2 of the Dockerfile: buildah .* lacks --link' start

--- # cache-paths
files: [tools]
steps:
  below: {dir: tools, cache: {right: tools/kept, wrong: lost}, run: touch kept/file}
  clone: {cache: {modules: modules}, run: git clone /no/such/repository . || exit 128}
#$ id=$(detach "$ID")
#$ not capstan request wait "$id"
#$ prints 'the cache at lost is empty' capstan request log "$id"
#$ prints 'git clones only into an empty directory' capstan request log "$id"

--- # cache-in-workspace
workspace: true
steps:
  install: {cache: {modules: modules}, run: printf x >>modules/runs}
  again: {cache: {modules: modules}, run: printf y >>modules/runs}
  test: echo "runs=$(cat modules/runs)."
#$ prints 'runs=xy\.' start
#$ prints 'runs=xyxy\.' start

--- # cache-in-image, needs an image
steps:
  count:
    cache: {pip: /root/.cache/pip}
    run: cd /root/.cache/pip && printf x >>runs && test -O . -a -O runs && echo "runs=$(cat runs)."
  not_root: {image: web, cache: {own: /home/app/.cache/pip}, run: mkdir /home/app/.cache/other}
#$ prints 'runs=x\.' start
#$ prints 'runs=xx\.' start
#$ not prints 'keeps data' start

--- # workspace
workspace: true
files: [tools]
secrets: {PASSWORD: rows/password}
steps:
  first: mkdir -m 700 private && echo first >private/log && ln -s private/log log
  items: {each: [a, b], run: echo item >>log}
  other_user: {image: web, run: "echo app >>log && mkdir app && echo x >app/file && chmod 500 app"}
  flaky: {run: "test -e tried || { touch tried; exit 1; }", retry: 1}
finally:
  show: tools/hello.sh && echo $(cat log app/file)
#$ prints 'first item item app x' start

--- # modes
workspace: true
steps:
  make: touch key public team && chmod 600 key && chmod 644 public && chmod 664 team && mkdir -m 700 private
  both:
    each: [a, b]
    image: busybox
    run: |
      su app -s /bin/sh -c 'cat public && ! cat key'
      touch key.$item new.$item && chmod 600 key.$item
  show: test $KIND = image || test "$(stat -c %a key public team private key.a new.a | xargs)" = '600 644 664 700 600 644'
#$ start

--- # second-user
workspace: true
files: [tools]
steps:
  make: test $KIND = image || test "$(umask)" = 0027; umask 022; echo public >file
  read: {image: busybox, run: su app -s /bin/sh -c 'cat file tools/hello.sh'}
#$ start

--- # owners
workspace: true
steps:
  make: touch key script && chmod 600 key && chmod 644 script
  as_app:
    image: web
    run: |
      test "$(stat -c '%U %a' key script | xargs)" = 'app 600 app 644'
      chmod 755 script && touch -d 2001-01-01 script
  # The images have no git, but they have its libraries.
  git:
    if: "'$KIND' == 'host'"
    env: {EMAIL: ann@example.com, GIT_AUTHOR_NAME: Ann, GIT_COMMITTER_NAME: Ann}
    steps:
      init: cp /usr/bin/git . && git init -q && git add key && git commit -qm Key
      not_root: {image: "redis:7", run: ./git add script && ./git commit -qm Script}
      side_by_side: {each: [a, b], image: "redis:7", run: ./git tag "$item"}
      on_host: git gc -q && git diff --exit-code a b
      waiting: {image: busybox, run: "touch waits; until test -e seen; do sleep 0.1; done"}
      anew: {needs: [on_host], image: "redis:7", run: "until test -e waits; do sleep 0.1; done; rm -rf .git; ./git init -q"}
      beside: {needs: [anew], run: "trap 'touch seen' EXIT; test ! -O .git; git add script"}
  killed:
    image: busybox
    run: touch left && chmod 600 left && echo hanging >>"$CAPSTAN_STATUS" && sleep 600
    continue_on_error: true
  after: chmod 640 left && touch new && echo $(stat -c '%a %y' script)
#$ id=$(detach "$ID")
#$ await prints hanging capstan request show "$id"
#$ kill_launchers "$id"
#$ capstan request wait "$id"
#$ prints '755 2001' capstan request log "$id"

--- # owners-side-by-side
workspace: true
steps:
  make: umask 077 && mkdir -p private/below && touch private/below/key
  both:
    each: [a, b]
    image: web
    dir: private/below
    run: |
      touch "$item"; until test -e a -a -e b; do sleep 0.1; done
      test "$(stat -c '%U %a' key . | xargs)" = 'app 600 app 700'
      chmod +x a b && touch -d 2001-01-01 key
    artifacts: [private]
  two_users:
    each: [web, busybox]
    image: ${{ item }}
    run: mkdir "$item"; until test -d web -a -d busybox; do sleep 0.1; done; echo x | tee -a web/x busybox/x private/below/key
  after: test -O web/x -a "$(stat -c %a private/below/key)" = 600
#$ prints 'several users share this workspace' start

--- # private-files-beside-a-container
workspace: true
steps:
  slow: {image: busybox, run: "touch waits; until test -e seen; do sleep 0.1; done"}
  make:
    needs: []
    image: busybox
    run: until test -e waits; do sleep 0.1; done; mkdir -m 700 private && touch private/key && chmod 600 private/key
  use: {needs: [make], run: "trap 'touch seen' EXIT; cat private/key; rm -r private"}
#$ start

--- # group
steps:
  group:
    workspace: true
    steps:
      write: echo kept >file
      read: cat file
  outside: test ! -e file
  elsewhere: {where: {name: s3}, run: test "$CAPSTAN_MACHINE_NAME" = s3}
#$ prints kept start

--- # order
steps:
  gate: {approve: Continue?}
  early: {needs: [], run: echo early bird}
  skipped: {if: steps.early.stdout == 'worm', run: exit 1}
  tolerated: {run: exit 1, continue_on_error: true}
  pause: {sleep: 10ms}
  child: {request: child, with: {word: "${{ steps.skipped.state }} ${{ steps.tolerated.state }}"}}
#$ id=$(detach "$ID")
#$ await prints 'early bird' capstan request log "$id"
#$ await capstan request approve "$id"
#$ capstan request wait "$id"
#$ prints 'the child got SKIPPED FAIL' capstan request log "$id"

--- # items
steps:
  machines: {everywhere: {name: [$MACHINE, s3]}, skip_down: true, run: test "$item" = "$CAPSTAN_MACHINE_NAME"}
  items: {each: [1, 2], parallel: 1, fail_fast: false, run: 'echo "item $item"; test "$item" = 2'}
#$ fails 'item 2' start

--- # retries
steps:
  flaky:
    run: test "$CAPSTAN_TRY" = 3
    retry: {times: 2, wait: 10ms, backoff: 2, wait_max: 15ms}
    idempotent: true
    grace: 10m
  slow: {run: sleep 600, timeout: 2s}
finally:
  report: [echo, "${{ steps.flaky.state }} ${{ steps.slow.state }}"]
#$ fails 'COMPLETE FAIL' start

--- # deadline
timeout: 2s
steps:
  slow: sleep 600
finally:
  report: [echo, "ended as ${{ request.state }}"]
#$ fails 'ended as FAIL' start

--- # limits
args: {host: , disk: }
limit: {max: 1, by: [host]}
priority: 7
steps:
  hold: {run: echo holding >>"$CAPSTAN_STATUS"; sleep 600, lock: {name: $ID, max: 1, by: [disk]}}
#$ holder=$(detach "$ID" host=a disk=a)
#$ await prints holding capstan request show "$holder"
#$ limited=$(detach "$ID" host=a disk=b) locked=$(detach "$ID" host=b disk=a)
#$ await prints "limit.*$holder" capstan request show "$limited"
#$ await prints "lock.*$holder" capstan request show "$locked"
#$ capstan request stop "$holder"
#$ for id in "$limited" "$locked"; do await prints holding capstan request show "$id"; capstan request stop "$id"; done

--- # acl
acl: [{role: starter, ops: [start]}, {role: oncall, admin: true}]
steps:
  who: [echo, "started by ${{ request.user }}"]
#$ as() { CAPSTAN_TOKEN=$(capstan token create --name "$1-$ID" --role "$1,read" -o json | jq -r .token) "${@:2}"; }
#$ prints 'started by starter' as starter start
#$ prints 'started by oncall' as oncall start
#$ fails ACL as guest start

--- # http
steps:
  put:
    http:
      method: PUT
      url: http://10.0.0.1:8000/$ID/ticket
      headers: {Authorization: "Bearer ${{ secrets.TOKEN }}"}
      body: {title: release}
      expected_status: 201
      timeout: 1m
    secrets: {TOKEN: rows/password}
  get: {http: "http://10.0.0.1:8000/$ID/ticket"}
  show: [echo, "the title is ${{ steps.get.json.title }}"]
#$ prints 'the title is release' start
#$ grep 'Bearer correct-horse' "$DIR/ticket.head"

--- # plugin
args: {sum: }
steps:
  fetch: {uses: fetch-file, with: {url: "http://10.0.0.1:8000/$ID/from", to: /run/shared/$ID/to, sha256: "${{ args.sum }}"}}
#$ echo content >"$DIR/from"
#$ start "sum=$(sha256sum <"$DIR/from" | cut -c-64)"
#$ prints capstan-work on "$MACHINE" stat -c %U "$DIR/to"

--- # apply
steps:
  build: echo 1.2
  deploy:
    apply: {file: idle.manifest, set: {name: $ID, rootfs: "$ROOTFS", cell: $MACHINE, env.VERSION: "${{ steps.build.stdout }}"}}
#$ start
#$ inside 'test "$VERSION" = 1.2'
#$ capstan lrp rm "$ID"

--- # compose
workspace: true
steps:
  fetch: |
    mkdir src && cd src && echo hello >page && echo STAGE=test >test.env
    cat >app.yaml <<'END'
    services:
      web:
        build: .
        command: sleep 1000
        init: true
        profiles: [app]
        environment: [STAGE]
        secrets: [password]
        volumes: [./page:/page:ro]
        deploy: {update_config: {monitor: 1s}}
        x-capstan: {cell: $MACHINE}
    secrets: {password: {environment: PASSWORD}}
    END
    echo busybox
  ship:
    compose:
      project: $ID
      file: app.yaml
      env_file: test.env
      profiles: [app]
      services: web
      images: {web: "${{ steps.fetch.stdout }}"}
      pull: true
      remove_orphans: true
      atomic: true
      message: first release
      hide_data: false
      replace_data: false
    dir: src
    secrets: {PASSWORD: rows/password}
  tell: [echo, "urls ${{ steps.ship.urls | tojson }}"]
  nightly: {compose: {project: $ID, run: [web, grep, hello, /page]}}
#$ prints 'urls \{"web":' start
#$ prints 'web \| hello' start
#$ prints 'succeeded .* first release' capstan compose -p "$ID" history
#$ prints '^test hello 644 correct-horse$' capstan exec "$ID-web" -- sh -c 'echo $STAGE $(cat /page; stat -c %a /page; cat /run/secrets/password)'
#$ capstan compose -p "$ID" down

--- # compose-back
workspace: true
steps:
  write: |
    echo 'services: {web: {image: busybox, command: sleep 1000, init: true, environment: [WORD], deploy: {update_config: {monitor: 1s}}}}' >compose.yaml
  first: {compose: {project: $ID}, env: {WORD: one}}
  second: {compose: {project: $ID}, env: {WORD: two}}
  back: {compose: {project: $ID, rollback: true}}
  look: {compose: {project: $ID, run: [web, sh, -c, 'echo "word $WORD"']}}
  gone: {compose: {project: $ID, down: true, volumes: true}}
#$ prints 'web \| word one' start
#$ not prints "$ID" capstan lrp ls

--- # network, needs an image
network: rows
steps:
  member: wget -qO- http://site:8080/
  stranger: {network: other, run: "! wget -T 2 -qO- http://site:8080/"}
#$ prints hello start

--- # egress, needs an image
egress: ["10.0.0.1:8000"]
steps:
  allowed: wget -qO- http://10.0.0.1:8000/$ID/outside
  denied: {egress: [], run: "! wget -qO- http://10.0.0.1:8000/$ID/outside"}
#$ echo reached >"$DIR/outside"
#$ prints 'denied a call to 10.0.0.1:8000' start

--- # services
secret_files: {key: rows/password}
env: {GET: "${{ 'curl -fsS' if '$KIND' == 'host' else 'wget -qO-' }}"}
steps:
  both:
    each: [a, b]
    services:
      site:
        image: busybox
        env: {WORD: "${{ item }}"}
        command: [sh, -c, 'echo "$WORD" >/www/word; httpd -f -h /www']
        ports: ["81:80"]
        health: {command: [test, -e, /www/word]}
      mirror:
        image: busybox
        command: [sh, -c, 'httpd -h /www; until wget -O /word site/word; do sleep 0.1; done; mv /word /www; sleep 600']
        health: {http: /word, port: 80}
    run: |
      test "$($GET site/word) $($GET localhost:81/word) $($GET mirror/word)" = "$item $item $item"
      test "$($GET 10.0.0.1:8000/$ID/outside) $(cat "$CAPSTAN_SECRETS/key")" = "reached correct-horse"
      test $KIND = image || { test "$(id -un)" = capstan-work && grep -P '^CapEff:\t0+$' /proc/self/status; }
  # This network has an LRP with the name of the service, which listens on 8080.
  member:
    image: busybox
    network: rows
    services: {site: {image: web, command: [-p, 80], health: {tcp: 80}}}
    run: wget -qO- site && test "$(nslookup -type=a site | grep -c ^Name)" = 1
#$ echo reached >"$DIR/outside"
#$ start

--- # noisy-service
env: {GET: "${{ 'curl -s' if '$KIND' == 'host' else 'wget -qO-' }}"}
steps:
  use:
    services: {db: {image: busybox, command: [httpd, -fvv, -h, /etc], ports: [80]}}
    run: for _ in $(seq 30); do $GET db/hosts >/dev/null; done; printf 'own error' >&2; exit 1
#$ id=$(detach "$ID")
#$ fails 'own error$' capstan request wait "$id"
#$ prints 'service db \| .*url:/hosts' capstan request log "$id"

--- # bad-services
args: {image: busybox, script: , within: long}
secrets: {PASSWORD: rows/password}
env: {GET: "${{ 'curl -s' if '$KIND' == 'host' else 'wget -qO-' }}"}
steps:
  hasty:
    if: args.within == 'short'
    services: {db: {image: busybox, command: [sleep, 600], ports: [80], start_timeout: 1s}}
    run: "true"
  use:
    services: {db: {image: "${{ args.image }}", command: [sh, -c, "${{ args.script }}"], ports: [80]}}
    run: $GET "db/$PASSWORD" || true; echo hanging >>"$CAPSTAN_STATUS"; sleep 600
#$ fails 'service db was not healthy after 1 s' start script= within=short
#$ fails 'service db: cannot pull' start script= image=missing
#$ fails 'service db exited with status 0' start script=true
#$ fails 'service db: no licence' start script='seq 100000; echo no licence; exit 3'
#$ fails 'service db: .*url:/\*\*\*' start script='httpd -fvv 2>/log & until grep url: /log; do sleep 0.1; done; exit 4'
#$ id=$(detach "$ID" script='httpd -f')
#$ await prints hanging capstan request show "$id"
#$ prints . launchers "$id"
#$ capstan request stop "$id"
#$ fails STOPPED capstan request wait "$id"
#$ not prints . launchers "$id"

--- # triggers
args: {cause: }
schedule: {cron: "@yearly", args: {cause: schedule}}
triggers:
  minutely: {cron: "* * * * *", zone: Europe/Berlin, overlap: wait, late: 10m, args: {cause: cron}}
  hook: {webhook: rows/password, if: body.wanted, paths: [src], args: {cause: "${{ body.cause }}"}}
  next: {after: request/isolation-$MACHINE-$KIND, state: COMPLETE, args: {cause: after}}
steps:
  say: echo "$cause"
#$ hook() { get --insecure -H 'Authorization: Bearer correct-horse' -d "$1" "https://10.0.0.13:8641/cluster/v1/hooks/$ID/hook"; }
#$ hook '{"wanted": false, "cause": "unwanted"}'
#$ hook '{"wanted": true, "cause": "unwanted", "commits": [{"added": ["README"]}]}'
#$ hook '{"wanted": true, "cause": "hook"}'
#$ capstan trigger run "$ID/schedule"
#$ for cause in schedule hook after cron; do await prints COMPLETE capstan request ls --type "$ID" --arg "cause=$cause"; done
#$ json 'length == 0' request ls --type "$ID" --arg cause=unwanted
#$ capstan trigger pause "$ID/minutely"
