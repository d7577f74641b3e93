version: "3.9"
services:
  vote:
    image: vote
    ports: ["5000:80"]
    networks: [frontend]
    deploy: {replicas: 2}
  redis:
    image: redis:alpine
    ports: ["6379"]
    networks:
      - frontend
      - backend
  worker:
    image: worker
    networks: {backend: {ipv4_address: 10.20.0.9}}
  db: {image: postgres}
networks:
  frontend:
  backend:
    driver: overlay
    driver_opts: {encrypted: "false"}
    ipam: {config: [{subnet: 10.20.0.0/16}]}
  default: {external: {name: existing}}
