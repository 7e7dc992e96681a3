# shellcheck shell=bash
# The row `contract`: the probes of contract/ give the results of docs/guides/running-steps.md on the host, in an image
# as root, and in an image as a user.
cp -r node/tests/installed/contract /run/shared/
cd /run/shared/contract || exit
on w1 ssh-keygen -q -t ed25519 -N '' -f /run/shared/contract/key
capstan secret put rows/ssh-key --file key

# Prints the results of the place in column $1 of the table. A row with one result holds everywhere.
expected() {
  awk -F ' *[|] *' -v column="$1" '!/^#/ { print $1 "=" (NF > 2 ? $column : $2) }' results.txt | sort
}

# Runs the probes with the image $1, or on the host.
found() {
  local id
  cp steps.yaml run.yaml
  [[ -z $1 ]] || echo "image: $1" >>run.yaml
  id=$(capstan run run.yaml --detach -o json | jq --raw-output .id)
  # The first run waits for its image.
  await prints 'second.*COMPLETE|FAIL' capstan request show "$id" >&2 || true
  await prints 'stop me|FAIL' capstan request show "$id" >&2
  capstan request stop "$id" >&2 || true
  capstan request wait "$id" >&2 || true
  capstan request log "$id" >&2
  capstan request log "$id" --raw | sed -n 's/^probe //p' | sort
}

column=2
for image in '' buildpack-deps:bookworm-scm builder; do
  found "$image" >found.txt
  expected "$column" | diff - found.txt
  column=$((column + 1))
done
