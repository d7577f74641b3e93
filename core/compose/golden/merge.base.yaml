services:
  web:
    image: one
    command: [serve]
    entrypoint: [/bin/tini, --]
    environment: {A: "1", FROM_CALLER: "base"}
    env_file: a.env
    dns: 10.0.0.1
    dns_search: one.example
    tmpfs: /run:size=1m
    label_file: [a.env]
    extra_hosts: ["db=10.0.0.1", "db=fd00::1"]
    ports: ["80:80"]
    labels: {x: "1"}
    depends_on: {other: {condition: service_healthy}}
    networks:
      front: {aliases: [api]}
      back: {aliases: [store]}
  other:
    image: two
    network_mode: host
    extra_hosts: {cache: [10.0.0.3, 10.0.0.4]}
    dns: [10.0.0.1]
networks:
  front:
    labels: [tier=front, kept=yes]
  back:
    internal: true
  debug: {}
