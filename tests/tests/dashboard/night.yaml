# The stack whose bad night dashboard.test.js explains. With CACHE, each start of the worker runs out of memory.
services:
  migrate:
    image: busybox:1
    command: [sh, -c, "echo adding a column; echo migrated"]
    restart: "no"
  worker:
    image: busybox:1
    init: true
    command:
      - sh
      - -c
      - test -z "$$CACHE" && exec sleep 1d; echo "loading <img src=x onerror=alert(1)>"; exec tail /dev/zero
    deploy:
      resources: {limits: {memory: 20M}}
      restart_policy: {delay: 100ms, max_attempts: 10}
      update_config: {monitor: 1s, failure_action: continue}
