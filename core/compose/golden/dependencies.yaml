# `migrate` is awaited to end and says nothing of restarts: it runs once.
services:
  app:
    image: app
    depends_on:
      migrate: {condition: service_completed_successfully}
      seed: {condition: service_completed_successfully}
      wrong: {condition: service_completed_successfully}
      db: {condition: service_healthy, restart: true}
      tools: {condition: service_started, required: false}
  worker:
    image: app
    depends_on: [db, app]
  migrate: {image: app, depends_on: {db: }}
  seed: {image: app, restart: on-failure}
  wrong: {image: app, deploy: {restart_policy: {condition: always, delay: 1s}}}
  db: {image: postgres}
  tools: {image: tools, profiles: [debug]}
