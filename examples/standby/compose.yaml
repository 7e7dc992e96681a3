# PostgreSQL on two machines. README.md explains it.
name: ledger
x-postgres: &postgres
  image: postgres:16
  entrypoint: [sh, /start.sh]
  secrets: [db_password]
  healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s}
x-files:
  - &start ./start.sh:/start.sh:ro
  - &access ./pg_hba.conf:/etc/pg_hba.conf:ro
services:
  a:
    <<: *postgres
    environment: {FOLLOWS: "${A_FOLLOWS:-}"}
    volumes: [a:/var/lib/postgresql/data, *start, *access]
    x-capstan: {node: "${A_NODE:-s1}"}
  b:
    <<: *postgres
    environment: {FOLLOWS: a}
    volumes: [b:/var/lib/postgresql/data, *start, *access]
    x-capstan: {node: "${B_NODE:-s2}"}
volumes: {a: , b: }
secrets: {db_password: {environment: DB_PASSWORD}}
