name: shop
version: "3.8"
x-common: &common
  image: registry.example:5000/web:1.2
  labels:
    tier: front
  restart: on-failure:3
services:
  web:
    <<: *common
    command: ["serve", "--port", "8080"]
    entrypoint: /bin/tini --
    environment:
      - PLAIN=1.10
      - FROM_CALLER
      - NOT_SET_ANYWHERE
      - DOLLAR=a$$b
    working_dir: /srv
    user: "1000:1000"
    group_add: [audio, 44]
    hostname: web.example
    read_only: true
    init: true
    tty: true
    stdin_open: true
    stop_signal: SIGQUIT
    stop_grace_period: 1m30s
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    sysctls:
      net.core.somaxconn: 1024
    ulimits:
      nproc: 65535
      nofile: {soft: 20000, hard: 40000}
      core: -1
    shm_size: 128m
    oom_score_adj: 500
    network_mode: host
    extra_hosts:
      - "db:10.0.0.5"
      - "gateway=host-gateway"
      - "six:[::1]"
    ports:
      - "8080:8080"
      - "9000-9002:9000-9002/udp"
      - target: 7000
        published: "7000"
        protocol: udp
        mode: host
    volumes:
      - data:/data
      - ./conf/../site:/site:ro
      - ~/keys:/keys
      - /scratch
      - type: bind
        source: /etc/ssl
        target: /ssl
        read_only: true
        bind: {create_host_path: false}
      - type: volume
        source: shared
        target: /shared
        volume: {nocopy: true}
      - type: tmpfs
        target: /cache
        tmpfs: {size: 64m, mode: 01777}
    tmpfs:
      - /run:size=1m,mode=755
    healthcheck:
      test: ["CMD", "curl", "-f", "http://localhost:8080"]
      interval: 10s
      timeout: 2s
      retries: 5
      start_period: 1m
      start_interval: 500ms
    deploy:
      mode: replicated
      replicas: 3
      labels: {owner: shop}
      placement:
        constraints: [node.labels.zone == a, node.role != manager]
        preferences:
          - spread: node.labels.rack
        max_replicas_per_node: 2
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 100}
        reservations: {cpus: "0.25", memory: 32M}
      restart_policy:
        condition: any
        delay: 5s
        max_attempts: 4
        window: 2m
      update_config:
        parallelism: 1
        delay: 0s
        failure_action: pause
        monitor: 5s
        max_failure_ratio: 0
        order: stop-first
  agent:
    <<: [*common, {image: overridden.example/by-first, user: root}]
    network_mode: none
    deploy: {mode: global}
    healthcheck: {disable: true}
    cpus: 1.5
    mem_limit: 1g
    mem_reservation: 512m
    pids_limit: 50
    command: sh -c 'echo "hi there"'
  off:
    image: debug
    profiles: [debug]
volumes:
  data:
  shared:
    name: everyone
