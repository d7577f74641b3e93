services:
  plain:
    extends: common
    environment: [B=own]
  common:
    image: common
    environment: {B: common, C: common}
  from-file:
    extends: {service: web, file: shared/common.yaml}
    command: !reset
    volumes: ["./own:/own"]
  same-name:
    extends: {file: ./shared/common.yaml, service: base}
