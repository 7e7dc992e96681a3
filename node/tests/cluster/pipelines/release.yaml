args:
  version: {pattern: '\d+\.\d+\.\d+'}
  gates:
  server:
limit: 1
files: [gate.sh]
steps:
  build:
    run: ./gate.sh "$gates" "build-$version"; echo "image=shop:$version" >>"$CAPSTAN_OUTPUT"
    idempotent: true
  migrate:
    run: ./gate.sh "$gates" "migrate-$version"; echo "connected with $DATABASE_URL"
    secrets: {DATABASE_URL: shop/db}
    idempotent: true
  deploy:
    apply:
      file: web.yaml
      set: {annotation: "${{ steps.build.image }}", env.0.value: "${{ args.gates }}/deploy-${{ args.version }}"}
  smoke:
    http: http://${{ args.server }}/smoke-${{ args.version }}
    idempotent: true
finally:
  notify:
    http:
      method: POST
      url: http://${{ args.server }}/notify-${{ args.version }}
      body: {state: "${{ request.state }}", error: "${{ request.error }}"}
    idempotent: true
