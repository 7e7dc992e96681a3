# Two ledgers whose balances add up to 0, and a receipt for each sale that the database names.
name: shop
x-capstan: {cell: w1}
x-quick: &quick
  update_config: {monitor: 1s}
services:
  db:
    image: postgres:16
    environment: {POSTGRES_PASSWORD: not-a-real-one}
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 1s}
    deploy: *quick
  till:
    image: postgres:16
    tmpfs: /var/lib/postgresql/data
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: not-a-real-one, VERSION: "${VERSION:-1}"}
    stop_signal: KILL
    entrypoint: [sh, /till.sh]
    volumes: [uploads:/uploads, ./till.sh:/till.sh:ro]
    depends_on: {db: {condition: service_healthy}}
    deploy: *quick
  books:
    image: python:3.13-slim
    stop_signal: KILL
    entrypoint: [python3, /books.py, write]
    volumes: [books:/books, ./books.py:/books.py:ro]
    deploy: *quick
volumes:
  data:
  books:
  uploads:
    x-capstan: {backup: live}
