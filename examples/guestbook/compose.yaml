# From source to HTTPS. Put your own host name below, and point it at your servers.
#
#   capstan ingress enable --email ops@example.com --close-plain-ports
#   DB_PASSWORD=choose-one capstan compose up
name: guestbook
services:
  web:
    build: .
    x-capstan: {hosts: [guestbook.example.com]}
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD_FILE: /run/secrets/db}
    secrets: [db]
    depends_on: {db: {condition: service_healthy}}
    deploy: {replicas: 2}
  db:
    image: postgres:16
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db}
    secrets: [db]
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres}
volumes: {data: }
secrets: {db: {environment: DB_PASSWORD}}
