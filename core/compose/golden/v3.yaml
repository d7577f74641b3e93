version: "3.7"
services:
  redis:
    image: redis:7
    networks: [host]
    ports:
      - "6379:6379"
    deploy:
      replicas: 2
      restart_policy: {condition: on-failure}
      endpoint_mode: dnsrr
      rollback_config: {parallelism: 1}
    depends_on: [db]
    container_name: redis
    logging: {driver: json-file}
  db:
    image: postgres
    build: ./db
    environment: {PGDATA: /data, DEBUG: True}
    volumes: [pg:/data]
    stop_grace_period: 30s
volumes:
  pg:
networks:
  host: {external: true}
