services:
  all: {image: app, deploy: {mode: global-job, replicas: 2}}
  many:
    image: app
    deploy:
      update_config: {parallelism: 2}
      mode: replicated-job
      rollback_config: {order: start-first}
  typo: {image: app, deploy: {mode: job}}
