services:
  web:
    image: nginx
    hostname: "{{.Service.Name}}-{{.Task.Slot}}"
    volumes: [data:/data]
    deploy:
      replicas: 4
      update_config:
        parallelism: 2
        delay: 10s
        monitor: 30s
        failure_action: rollback
        max_failure_ratio: 0.25
        order: start-first
      rollback_config: {parallelism: 0, failure_action: continue}
volumes:
  data: {name: "data-{{.Task.Slot}}"}
