# shellcheck shell=bash
# The long check of the HTTP API's description. Source it after build-env.sh, then call `check_openapi`, which
# takes no arguments.

SCHEMATHESIS_VERSION=4.32.5
OPENAPI_VALIDATOR_VERSION=0.9.0
# For how long schemathesis sends calls.
OPENAPI_SECONDS=60
# Calls whose answers never end, calls that wait for as long as their caller wants, and the call that drains
# the only node.
OPENAPI_LEFT_OUT=(follow_events follow_lrp_events get_output get_task_output list_endpoints get_endpoints drain_node)

# Puts schemathesis and openapi-spec-validator on PATH, from a virtual environment in the cache.
use_schemathesis() {
  local folder=$CACHE/tools/schemathesis-$SCHEMATHESIS_VERSION-$OPENAPI_VALIDATOR_VERSION
  if [[ ! -e $folder/complete ]]; then
    say "installing schemathesis $SCHEMATHESIS_VERSION"
    python3 -c 'import ensurepip' 2>/dev/null || install_packages "to install schemathesis" python3-venv
    rm -rf "$folder"
    python3 -m venv "$folder"
    "$folder/bin/pip" install --quiet --disable-pip-version-check "schemathesis==$SCHEMATHESIS_VERSION" \
      "openapi-spec-validator==$OPENAPI_VALIDATOR_VERSION" || die "could not install schemathesis"
    touch "$folder/complete"
  fi
  PATH=$folder/bin:$PATH
}

# Starts a cluster of one node, validates its OpenAPI document, and sends it calls that schemathesis makes up
# from the document. Fails if an answer is a 5xx or differs from the document. The cluster's network has only
# loopback, so no made-up address leads anywhere.
check_openapi() {
  require_namespaces
  require "to test the HTTP API" ip:iproute2 curl
  use_schemathesis
  build_capstan dev
  local left_out=() operation
  for operation in "${OPENAPI_LEFT_OUT[@]}"; do
    left_out+=(--exclude-operation-id "$operation")
  done
  unshare --net bash -euo pipefail -c "$(declare -f call_as_described); call_as_described \"\$@\"" openapi \
    "$(capstan_program dev)" "$ROOT/examples/specs/test.yaml" --max-time "$OPENAPI_SECONDS" "${left_out[@]}"
}

# The part of `check_openapi` that runs in its own network. $1 is the program, $2 a file of request specs, and
# the rest are options of schemathesis. Made-up calls also start requests, so the specs must do no harm with
# any args.
call_as_described() {
  local capstan=$1 specs=$2 folder cluster
  local document=http://127.0.0.1:8641/cluster/v1/openapi.json
  shift 2
  ip link set lo up
  folder=$(mktemp -d)
  cd "$folder" || return
  mkdir specs
  cp "$specs" specs/
  "$capstan" dev --nodes 1 --data "$folder/data" --ready-file "$folder/ready" --specs "$folder/specs" \
    >cluster.log 2>&1 &
  cluster=$!
  # shellcheck disable=SC2064 # the values as they are now
  trap "kill $cluster; wait $cluster || true; rm -rf '$folder'" EXIT
  until [[ -s ready ]]; do
    kill -0 "$cluster" || {
      cat cluster.log
      return 1
    }
    sleep 0.2
  done
  curl --silent --show-error --fail --output openapi.json "$document"
  openapi-spec-validator --schema 3.1 openapi.json
  # Without this header, schemathesis sends indexes that the node has not reached, and rightly gets 503.
  schemathesis run "$document" "$@" --header 'X-Capstan-Index: 0' --phases examples,coverage,fuzzing \
    --generation-allow-x00 false \
    --checks not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance
}
