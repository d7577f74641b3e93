# A page that counts its visits in a redis server, which it finds by its name.
# Redis is on an internal network that only the page can reach.
name: web-and-redis

services:
  web:
    image: shoal-example/web:1
    networks: [front, counter]
    ports:
      - "${PORT:-8080}:80"
    environment:
      REDIS_HOST: redis
    healthcheck:
      test: ["CMD-SHELL", "nc 127.0.0.1 80 < /dev/null"]
      interval: 5s
      start_interval: 200ms
      start_period: 10s
    deploy:
      replicas: 2

  redis:
    image: shoal-example/redis:1
    networks: [counter]
    volumes:
      - data:/data
    deploy:
      placement:
        # The data stays on the node where Redis first runs, so choose a permanent one.
        constraints: [node.role == manager]
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s
      start_interval: 200ms
      start_period: 10s

networks:
  front:
  counter:
    internal: true

volumes:
  data:
