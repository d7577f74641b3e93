# Jobs: `any` is what Swarm takes for on-failure, and one that is awaited keeps its restarts.
services:
  app: {image: app, depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {image: app, deploy: {mode: replicated-job}}
  many:
    image: app
    deploy:
      mode: replicated-job
      replicas: 5
      restart_policy: {condition: any, max_attempts: 3}
  few: {image: app, scale: 2, restart: always, deploy: {mode: replicated-job}}
  all: {image: app, deploy: {mode: global-job, restart_policy: {delay: 1s}}}
  once: {image: app, restart: "no", deploy: {mode: global-job}}
