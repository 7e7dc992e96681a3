# A process for the pictures of the manual; see script/ui-images. It logs like a web server.
name: web
domain: shop
memory_mb: 64
env: {RELEASE: "1"}
run: |
  if [ "$RELEASE" = broken ]; then echo "cannot connect to smtp.example:587" >&2; exit 1; fi
  echo "release $RELEASE is ready"
  while sleep 1; do
    for page in / /cart /products/42; do
      seq $(($(date +%s) % 90 * 8000)) | sort | { sleep 2; cat >/dev/null; }
      echo "GET $page 200"
    done
  done
update: {order: start-first, healthy_for: 1s, on_failure: revert}
