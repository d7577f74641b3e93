services:
  app: {image: app, ipc: service:debug}
  other: {image: app}
  debug: {image: tools, pid: service:app, network_mode: service:other}
  none: {image: tools, pid: service:nobody, ipc: container:nobody}
  users: {image: tools, userns_mode: service:app}
  kept: {image: tools, userns_mode: keep-id}
