name: x
services:
  web: {image: "", network_mode: host, env_file: [missing.env, broken.env, {file: x}]}
