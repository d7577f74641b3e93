name: o
services:
  web:
    image: one
    network_mode: host
    command: [a, b]
    environment: [A=1, B=2]
    ports: ["80:80"]
    volumes: ["./a:/data", "./b:/more"]
    cap_add: [NET_ADMIN]
    user: root
    labels: {x: "1", y: "2"}
