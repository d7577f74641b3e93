services:
  web:
    image: web
    user: "${NO_UID}:${NO_GID}"
    network_mode: default
    ports: ["8080:80/TCP", {target: 53, protocol: UDP}]
    healthcheck: {test: [], interval: 5s}
    post_start: [{command: notify, user: "1000:"}]
    environment:
      DEBUG: ${NO_DEBUG:-True}
      EMPTY: ${NO_VALUE:-null}
      PLAIN: True
      MASK: 022
      SIZE: 1_000
      VERSION: 1.10
      QUOTED: "1.10"
      DECIMAL: 0.5
    deploy:
      rollback_config: {failure_action: rollback}
      placement:
        preferences: [{spread: node.id}, {spread: node.labels.zone}, {spread: node.role}]
  group:
    image: web
    user: ":1000"
    command: prepare && serve
    build:
      context: .
      args:
        NOTHING: ${NO_VALUE}
