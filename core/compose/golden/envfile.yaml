name: x
services:
  web:
    image: a
    network_mode: host
    env_file: [a.env, {path: none.env, required: false}, {path: raw.env, format: raw}]
    environment: {A: "over $FROM_DOTENV ${COMPOSE_PROJECT_NAME}"}
