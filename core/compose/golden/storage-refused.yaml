services:
  a: {image: x, volumes: [/anonymous], volumes_from: [b]}
  b: {image: x, volumes_from: [a]}
  c: {image: x, volumes_from: [a, nobody]}
volumes:
  e: {external: true, driver_opts: {type: nfs}}
