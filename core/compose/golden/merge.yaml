# Keys with nothing in them leave what the base says; the exceptions mean something.
services:
  late: {image: three, network_mode: none}
  web:
    depends_on: [late]
    image:
    command:
    entrypoint: ~
    environment:
      FROM_CALLER:
    env_file: {path: raw.env, format: raw}
    dns: [10.0.0.2, 10.0.0.1]
    dns_search: two.example
    tmpfs: [/run:size=2m, /tmp]
    label_file: .env
    extra_hosts: {db: 10.0.0.2, cache: 10.0.0.3}
    ports:
      # - "443:443"
    labels: {x: }
    networks: [front, debug]
  other:
    extra_hosts: ["cache:10.0.0.4", "db:10.0.0.1"]
    dns: 10.0.0.2
networks:
  front:
    labels: {tier: edge}
  back:
  debug:
