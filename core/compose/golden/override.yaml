services:
  web:
    image: two
    command: [c]
    environment: {B: 3, C: 4}
    ports: ["443:443", "80:80"]
    volumes: ["./c:/data:ro"]
    cap_add: [SYS_TIME, NET_ADMIN]
    user: !reset null
    labels: !override {z: "3"}
  extra: {image: three, network_mode: host}
