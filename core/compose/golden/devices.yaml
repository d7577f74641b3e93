services:
  model:
    image: model
    gpus: all
    devices: ["vendor.com/codec=a", "/dev/fuse"]
    security_opt: ["apparmor=mine"]
  list:
    image: list
    gpus:
      - driver: nvidia
        count: 2
        capabilities: [gpu, utility]
        options: {a: b}
  reserved:
    image: reserved
    deploy:
      resources:
        reservations:
          devices:
            - driver: nvidia
              device_ids: ["0", GPU-3a]
              capabilities: [gpu]
            - capabilities: [gpu]
            - driver: cdi
              device_ids: ["vendor.com/codec=b"]
              capabilities: [codec]
          generic_resources:
            - discrete_resource_spec: {kind: gpu, value: 2}
            - discrete_resource_spec: {kind: ssd, value: 1}
