# A database with a volume on the worker, a client of it on a server, a fixed port on each machine, and a site with a client.
name: shop
services:
  db:
    image: postgres:16
    x-capstan: {cell: cell-4}
    environment: {POSTGRES_PASSWORD: not-a-real-one}
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 5s}
  till:
    image: postgres:16
    x-capstan: {cell: cell-2}
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: not-a-real-one}
    depends_on: {db: {condition: service_healthy}}
    volumes: [tally:/var/lib/postgresql/data]
    stop_signal: KILL
    entrypoint: [sh, -c]
    command:
      - |
        cd /var/lib/postgresql/data
        until psql -c 'create table if not exists sales (id serial)'; do sleep 1; done
        while sleep 0.5; do psql -qAtc 'insert into sales default values returning id' >>sold || echo FAILED >>sold; done
  web:
    image: web
    ports: ["8080:8080"]
    deploy: {mode: global}
  site:
    image: web
    scale: 2
    x-capstan: {hosts: [shop.internal], port: 8080}
  crawler:
    image: busybox
    x-capstan: {cell: cell-3}
    depends_on: [site]
    stop_signal: KILL
    command: [sh, -c, 'while sleep 0.2; do timeout 10 wget -q -O /dev/null http://site:8080/ && echo crawled || echo FAILED; done']
volumes: {data: , tally: }
