services:
  web:
    image: web
    ports: ["8080:80", "8080:81"]
    networks:
      back:
        priority: 1
      front:
        aliases: [fine, "not a name"]
    dns_search: ["bad domain"]
    dns_opt: ["NDOTS"]
    dns: 0.0.0.0
    extra_hosts: ["under_score!:10.0.0.1"]
networks:
  front:
    ipam: {config: [{subnet: 127.1.0.0/16}]}
  back:
    name: ingress
    ipam:
      config:
        - subnet: 10.0.0.0/30
