# A web application with postgres and redis: Gitea keeps its data in postgres, and its sessions and cache in redis.
# Both are on an internal network. The database password is a secret.
name: gitea

services:
  web:
    image: gitea/gitea:1.24
    networks: [front, stores]
    ports:
      - "${PORT:-8080}:3000"
    environment:
      GITEA__database__DB_TYPE: postgres
      GITEA__database__HOST: db:5432
      GITEA__database__NAME: gitea
      GITEA__database__USER: gitea
      GITEA__database__PASSWD__FILE: /run/secrets/password
      GITEA__cache__ADAPTER: redis
      GITEA__cache__HOST: redis://redis:6379/0
      GITEA__session__PROVIDER: redis
      GITEA__session__PROVIDER_CONFIG: redis://redis:6379/1
    secrets: [password]
    volumes:
      - repositories:/data
    depends_on:
      db: { condition: service_healthy }
      redis: { condition: service_healthy }

  db:
    image: postgres:17-alpine
    networks: [stores]
    environment:
      POSTGRES_USER: gitea
      POSTGRES_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - database:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD", "pg_isready", "--host", "127.0.0.1", "--username", "gitea"]
      interval: 5s

  redis:
    image: redis:8-alpine
    networks: [stores]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s

networks:
  front:
  stores:
    internal: true

secrets:
  password:
    file: password.txt

volumes:
  repositories:
  database:
