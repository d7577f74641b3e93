services:
  web:
    image: web
    dns: [resolver.example]
    dns_opt: ndots:2
    extra_hosts: ["nothing", "a b:10.0.0.1", "c:there"]
    links: [nobody, dbb, "db:other"]
  db: {image: db, cap_add: [net_admin, FOO]}
  other: {image: other}
