services:
  agent: {image: app, userns_mode: private, privileged: true}
  probe: {image: app, userns_mode: auto, network_mode: host}
