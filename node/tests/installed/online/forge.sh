# shellcheck shell=bash
# The stages of `run` for examples/forge, with the Gitea of edge.sh.
REPOSITORY=repos/dev/private

read_forge() {
  get --user dev:not-a-real-one "http://10.0.0.1:3000/api/v1/$REPOSITORY/$1"
}

# Commits the new file $1 with the text $2, and prints the commit. $3 has further fields.
add_file() {
  forge "$REPOSITORY/contents/$1" "{${3-} \"content\": \"$(base64 --wrap=0 <<<"$2")\"}" | jq --exit-status --raw-output .commit.sha
}

# Prints the status of the commit $1.
status_of() {
  read_forge "commits/$1/status" | jq --raw-output '.statuses[0] | "\(.status) \(.description) \(.target_url)"'
}

ship_newest_commit() {
  local trigger commits=() name
  forge user/repos '{"name": "private", "auto_init": true, "private": true}'
  # A test lasts until the last of the three pushes.
  add_file test.sh 'test -e third || sleep 600; test ! -e broken'
  # shellcheck disable=SC2016 # for the step
  add_file ship.sh 'echo "shipped $(git rev-parse HEAD)"'
  for trigger in push:push pull:pull_request; do
    forge "$REPOSITORY/hooks" '{"type": "gitea", "active": true, "events": ["'"${trigger#*:}"'"], "config": {"content_type": "form",
      "secret": "correct-horse", "url": "https://hooks.example.com/cluster/v1/hooks/crew-build/'"${trigger%:*}"'"}}'
  done
  capstan project create crew
  echo correct-horse | capstan secret put crew/hook
  forge users/dev/tokens '{"name": "ci", "scopes": ["write:repository"]}' | jq --join-output .sha1 | capstan secret put crew/forge
  cp -r "$CHECKOUT/examples/forge" .
  sed -i 's|https://git.example.com|http://10.0.0.1:3000|; s|acme/shop|dev/private|' forge/*.yaml
  capstan spec push --yes --project crew forge
  await prints crew-build/push capstan trigger ls

  for name in first second third; do
    commits+=("$(add_file "$name" "$name")")
  done
  await prints '^success  http.*/ui/requests/' status_of "${commits[2]}"
  await prints '^error superseded by' status_of "${commits[0]}"
  await prints '^error superseded by' status_of "${commits[1]}"
  [[ $(shipped) == "${commits[2]}" ]]
  add_file docs/page text
  await prints "changes no file in 'paths'" capstan trigger show crew-build/push
}

test_pull_request() {
  local before commit
  before=$(shipped)
  commit=$(add_file feature new '"new_branch": "feature",')
  forge "$REPOSITORY/pulls" '{"title": "Feature", "head": "feature", "base": "main"}'
  await prints '^success' status_of "$commit"
  commit=$(add_file broken yes '"branch": "feature",')
  await prints '^failure .*test' status_of "$commit"
  [[ $(shipped) == "$before" ]]
}

shipped() {
  local id
  for id in $(capstan request ls --type crew-build -o json | jq --raw-output '.[].id'); do
    capstan request log "$id" --raw | sed -n 's/^shipped //p'
  done
}
