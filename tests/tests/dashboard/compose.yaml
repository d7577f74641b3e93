# The stack of dashboard.test.js.
x-task: &task
  image: busybox:1
  init: true
  stop_grace_period: 1s

services:
  web:
    <<: *task
    command: [sh, -c, 'seq 200; echo "<img src=x onerror=alert(1)>"; exec httpd -f -p 8000']
    deploy:
      replicas: 2
      labels: {note: "<img src=x onerror=alert(1)>"}
    x-shoal:
      routes: [shop.localhost:8000]
  api:
    <<: *task
    command: [sleep, 1d]
    deploy:
      update_config: {monitor: 1s}
      rollback_config: {monitor: 1s}
    x-shoal:
      canary: {replicas: 1}
  db:
    <<: *task
    command: [sleep, 1d]
    volumes: [data:/data]
  stuck:
    <<: *task
    command: [sleep, 1d]
    deploy:
      placement: {constraints: [node.labels.disk==ssd]}
  report:
    <<: *task
    command: [echo, done]
    deploy: {mode: replicated-job}
    x-shoal:
      schedule: "0 0 29 2 *"

volumes:
  data:
    x-shoal:
      backup: {to: far, every: 1d}
