# DB_PASSWORD=choose-one capstan compose -f examples/stack/compose.yaml up
name: shop
x-app: &app
  image: postgres:16  # stands in for your own image: it has Perl and psql, so nothing needs a build
  entrypoint: [perl, /shop.pl]
  user: nobody
  tmpfs: /var/lib/postgresql/data  # covers its VOLUME, which would tie each instance to its node
  environment: {PGHOST: db, PGUSER: postgres, PGCONNECT_TIMEOUT: 3}
  volumes: [./shop.pl:/shop.pl:ro]
  secrets: [db_password]
  depends_on: {queue: {condition: service_started}, migrate: {condition: service_completed_successfully}}
services:
  db:
    image: postgres:16
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db_password}
    secrets: [db_password]
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres}
  queue: {image: "redis:7", volumes: [queue:/data]}
  migrate: {<<: *app, command: migrate, depends_on: {db: {condition: service_healthy}}}
  web: {<<: *app, command: web, deploy: {replicas: 3}}
  worker: {<<: *app, command: worker}
  proxy:
    image: nginx:1.28
    ports: ["8080:80"]
    volumes: [./nginx.conf:/etc/nginx/conf.d/default.conf:ro]
    depends_on: [web]
volumes: {data: , queue: }
secrets: {db_password: {environment: DB_PASSWORD}}
