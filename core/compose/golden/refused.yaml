name: refused
services:
  web:
    image: web
    privileged: true
    privileged_: true
    imgae: web
    secrets: [key]
    configs: []
    devices: ["/dev/kvm"]
    ports: ["x:y"]
    security_opt: ["seccomp=unconfined"]
    volumes:
      - dta:/x
      - data:/y
      - ./z:relative
      - data:/y:ro
      - {source: data, target: /w}
    restart: sometimes
    stop_grace_period: 10
    cpus: many
    mem_limit: 1g
    ulimits: {nofile: {soft: 5, hard: 4}}
    healthcheck: {test: [CURL, x], intervall: 1s}
    deploy:
      mode: replicated-job
      replicas: -1
      resources:
        limits: {memory: 2g}
        reservations: {devices: [{capabilities: [gpu]}]}
      update_config: {order: sideways}
  built: {build: .}
  empty: {}
  wrong: [1, 2]
  "bad name": {image: x}
  hook:
    image: x
    network_mode: container:x
    command: "sh -c 'x"
    hostname: "{{.Node.Hostname}}"
    environment: ["=x", "A=1"]
    depends_on: {web: {condition: service_healthy}}
volumes:
  data: {driver: nfs}
secrets:
  key: {file: ./key}
servces: {}
