services:
  db:
    image: db
    hostname: db
    domainname: example.com
  web:
    image: web
    links: [db, "db:database", "cache:db"]
    external_links: ["legacy:old"]
    dns: 192.0.2.53
    dns_search: example.com
    dns_opt: ["ndots:2", "use-vc"]
    extra_hosts:
      - "host.docker.internal:host-gateway"
      - "ten=10.0.0.5"
      - "six:[::1]"
      - "bare:fd00::5"
  cache:
    image: cache
    networks: [side]
    links: ["web:front"]
    dns: [192.0.2.53, "fd00::53"]
    dns_search: [a.example, b.example]
    extra_hosts:
      one: 10.0.0.1
      many: [10.0.0.2, "fd00::2"]
networks:
  side:
