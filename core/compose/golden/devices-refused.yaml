services:
  a:
    image: a
    gpus: some
    runtime: runsc
  b:
    image: b
    gpus:
      - {count: 1, device_ids: ["0"]}
      - {driver: cdi, count: 1}
      - {capabilities: [tpu]}
      - {count: many}
  c:
    image: c
    deploy:
      resources:
        reservations:
          generic_resources:
            - discrete_resource_spec: {kind: gpu}
            - named_resource_spec: {kind: gpu, value: a}
