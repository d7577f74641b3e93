name: checked
services:
  web:
    image: web
    network_mode: host
    user: "a:b:c:d"
    working_dir: relative
    stop_signal: NOSUCH
    environment: {"A": "1"}
    mem_limit: 1m
    volumes:
      - /a:/ok
      - /b:/
    healthcheck: {test: "true", interval: 1us}
    deploy:
      placement:
        constraints: ["node.labels.x == 1", "nonsense"]
        preferences: [{spread: somewhere}]
      restart_policy: {delay: 30d}
      update_config:
        parallelism: 2
        order: start-first
  other:
    image: "two words"
    network_mode: host
