# A guest book in Python whose schema is managed by Alembic: `curl -d name=Ada localhost:8080`, then `curl localhost:8080`.
# Each deploy builds ./app. If it has changed, `migrate` runs first, and `web` is replaced only after that has succeeded.
name: alembic

x-app: &app
  build: app
  secrets: [password]

services:
  web:
    <<: *app
    ports:
      - "${PORT:-8080}:8000"
    depends_on:
      migrate: { condition: service_completed_successfully }
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://web:8000/"]
      interval: 10s
      start_period: 1m
      start_interval: 1s

  migrate:
    <<: *app
    command: ["alembic", "upgrade", "head"]
    depends_on:
      db: { condition: service_healthy }

  db:
    image: shoal-example/postgres:1
    pull_policy: never
    command: ["postgres", "-c", "listen_addresses=db"]
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - data:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD", "pg_isready", "--host", "db"]
      interval: 10s
      start_period: 1m
      start_interval: 1s

secrets:
  password:
    file: password.txt

volumes:
  data:
