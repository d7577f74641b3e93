# Jobs: three tasks share the work and are retried until they succeed. A final task adds up their results.
# `shoal service logs batch_sum` shows the result, 5050.
name: batch

services:
  part:
    image: redis:8-alpine
    environment:
      PART: "{{.Task.Slot}}" # 1, 2 or 3
    command: ["sh", "-ec", "redis-cli -e -h redis HSET parts $$PART $$(seq $$PART 3 100 | awk '{ sum += $$1 } END { print sum }')"]
    deploy:
      mode: replicated-job
      replicas: 3
    depends_on:
      redis: { condition: service_healthy }

  sum:
    image: redis:8-alpine
    command: ["sh", "-ec", "redis-cli -e -h redis HVALS parts | awk '{ sum += $$1 } END { print sum }'"]
    deploy:
      mode: replicated-job
    depends_on:
      part: { condition: service_completed_successfully }

  redis:
    image: redis:8-alpine
    healthcheck:
      test: ["CMD", "redis-cli", "ping"]
      interval: 5s
      start_interval: 500ms
      start_period: 10s
