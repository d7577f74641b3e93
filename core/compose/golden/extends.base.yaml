services:
  plain:
    image: plain
    environment: {A: base, B: base}
    command: ["run"]
    ports: ["80:80"]
