services:
  app: {image: app, container_name: main}
  debug:
    image: tools
    network_mode: service:app
    pid: container:main
    ipc: service:app
  watcher: {image: tools, pid: service:app}
