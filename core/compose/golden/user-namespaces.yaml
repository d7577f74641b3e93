services:
  app: {image: app, userns_mode: private, pids_limit: -1}
  podman: {image: app, userns_mode: auto, pids_limit: 0}
