# A page that scales with its requests and stops when it is idle, and a job that resets its counter every night.
# Open http://visits.localhost, then see `shoal service why automation_web` and `shoal job run automation_reset`.
name: automation

services:
  web:
    image: shoal-example/web:1
    environment:
      REDIS_HOST: redis
    x-shoal:
      routes: [visits.localhost:80]
      autoscale: {min: 0, max: 6, requests: 10}
      rebalance: true

  redis:
    image: shoal-example/redis:1
    x-shoal:
      health: {tcp: 6379}

  reset:
    image: shoal-example/redis:1
    entrypoint: [redis-cli, -h, redis, flushall]
    deploy:
      mode: replicated-job
    x-shoal:
      schedule: {cron: "30 2 * * *", timezone: Europe/Berlin, timeout: 1m}
      placement: {near: [redis]}
