# shellcheck shell=bash disable=SC2016
# The row `projects`: a developer of mall-staging builds, tests and deploys without host access, beside mall.
mkdir -p /run/shared/mall/{specs,empty}
cd /run/shared/mall || exit
cat >specs/deploy.yaml <<'END'
schedule: "0 0 29 2 *"
workspace: true
steps:
  fetch:
    image: busybox
    run: |
      printf '%s\n' 'FROM busybox' 'COPY Dockerfile /' >Dockerfile
      echo '{services: {web: {build: ., command: sleep 600, stop_signal: KILL, secrets: [db], volumes: ["data:/data"]}},
        volumes: {data: {}}, secrets: {db: {environment: DB}}}' >compose.yaml
  web: {build: {context: ., name: "${{ request.project }}-web"}}
  test: {image: "${{ steps.web.image }}", run: test -f /Dockerfile}
  ship:
    compose: {project: "${{ request.project }}", images: {web: "${{ steps.web.image }}"}}
    secrets: {DB: db}
  side:
    each: [a]
    retry: 1
    apply: {name: "${{ request.project }}-side", image: web, secrets: {DB: db}, update: {healthy_for: 1s}}
finally:
  report: {image: busybox, run: "true"}
END
for project in mall mall-staging; do
  capstan project create "$project" --yes
  printf 'of-%s' "$project" | capstan secret put "$project/db"
done
token=$(capstan token create --name mall-developer --role operator@mall-staging,specs:write@mall-staging -o json | jq -r .token)

developer() {
  CAPSTAN_TOKEN=$token "$@"
}

capstan spec push --yes --project mall specs &
developer capstan spec push --yes --project mall-staging specs
wait $!
await prints 'mall-deploy +schedule' capstan trigger ls
await prints 'mall-staging-deploy +schedule' developer capstan trigger ls
fails '^next: add --project' developer capstan spec push --yes specs
fails specs:write@mall developer capstan spec push --yes --project mall specs
fails operator@mall developer capstan trigger run mall-deploy/schedule
fails operator@mall developer capstan request start mall-deploy
developer request mall-staging-deploy
prints '^nothing needs attention' developer capstan status
prints '^of-mall-staging$' developer capstan exec mall-staging-web -- cat /run/secrets/db
prints '^of-mall-staging$' developer capstan exec mall-staging-side -- sh -c 'echo "$DB"'
developer capstan lrp rm mall-staging-side

echo 'steps: {a: {image: busybox, run: "true", secrets: {A: a, B: b}}}' >secrets.yaml
fails 'secret mall-staging/a, .*also missing: mall-staging/b' developer capstan run secrets.yaml

# As a variable of the process that sends the request, this would make the C library quote the file.
printf /etc/passwd | capstan secret put mall-staging/path
echo 'steps: {a: {http: "http://localhost:1", secrets: {RESOLV_HOST_CONF: path}}}' >http.yaml
fails 'refused' developer capstan run http.yaml | not grep root:

# Only the narrowed token of the server, and only the builder, can refuse these.
echo 'steps: {a: {apply: {name: mall-staging-x, image: busybox, secrets: {DB: mall/db}}}}' >apply.yaml
fails 'a job may not do this .* may not use secret mall/db' developer capstan run apply.yaml
image=$(capstan image ls -o json | jq -r '.[].image | select(test("/mall-staging-web"))')
echo "FROM $image" >Dockerfile
echo '{files: [Dockerfile], steps: {a: {build: {context: ., name: mall-x}}}}' >build.yaml
fails 'no stored image mall-staging-web' capstan run --project mall build.yaml

# Production runs the digest that staging has tested, after an approval.
mkdir promotion
cat >promotion/promote.yaml <<'END'
triggers:
  tested: {after: request/deploy@mall-staging, state: COMPLETE, args: {web: "${{ event.images.web }}"}}
args: {web: {}}
files: [compose.yaml]
steps:
  gate: {approve: "Run ${{ args.web }} in production?"}
  ship: {compose: {project: mall, images: {web: "${{ args.web }}"}, atomic: true}}
END
echo 'services: {web: {build: ., command: sleep 600, stop_signal: KILL}}' >promotion/compose.yaml
capstan project set mall --sources mall-staging
capstan spec push --yes --project mall promotion
await prints mall-promote capstan trigger ls
id=$(developer detach mall-staging-deploy)
prints 'COPY Dockerfile' developer capstan request log "$id" --follow
await prints 'in production' capstan approval ls
id=$(capstan request ls --type mall-promote -o json | jq -r '.[0].id')
fails @mall developer capstan request approve "$id"
capstan request approve "$id"
capstan request wait "$id"
[[ $(capstan compose -p mall images -q) == "$(developer capstan compose -p mall-staging images -q)" ]]
fails read@mall developer capstan compose -p mall history
fails @mall developer capstan exec mall-web -- true
fails @mall developer capstan request log "$id"
developer capstan lrp rm mall-staging-side
capstan compose -p mall down

id=$(developer detach mall-staging-deploy --at +2h)
prints "$id" capstan token revoke "${token%.*}"
capstan request stop "$id"
echo '{services: {web: {image: busybox, volumes: ["data:/data"]}}, volumes: {data: {}}}' >compose.yaml
token=$(capstan token create --name mall-owner --role admin@mall,operator@mall-staging -o json | jq -r .token)
fails 'takes the role admin@mall-staging' developer capstan compose --project-name mall-staging down --volumes --yes
capstan lrp show mall-staging-web
capstan compose --project-name mall-staging down --yes
token=$(capstan token create --name mall-lead --role admin@mall-staging -o json | jq -r .token)
await developer capstan volume rm --yes mall-staging-data
for project in mall mall-staging; do
  capstan spec push --yes --project "$project" empty
done
