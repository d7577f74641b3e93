services:
  dns:
    image: dns
    hostname: ns
    domainname: example.com
    annotations: {owner: ops}
    networks:
      lan: {ipv4_address: 172.30.0.53, ipv6_address: "2001:db8::35"}
      back: {ipv4_address: "${UNSET:-}"}
    mem_limit: 64m
    memswap_limit: 128m
    mem_swappiness: 0
    oom_kill_disable: true
    logging: {driver: json-file, options: {max-size: 10m, max-file: "3", labels: x}}
  unlimited:
    image: a
    mem_limit: 64m
    memswap_limit: -1
    mem_swappiness: -1
    logging: {options: {max-size: "-1"}}
    networks:
      outside: {ipv4_address: 10.1.2.3}
  several:
    image: a
    memswap_limit: 1g
    networks:
      lan: {ipv4_address: 172.30.0.54}
    deploy: {replicas: 2}
  everywhere:
    image: a
    networks:
      lan: {ipv6_address: "2001:db8::36"}
    deploy: {mode: global}
  unknown:
    image: a
    networks:
      back: {ipv4_address: 10.0.0.3}
networks:
  lan:
    ipam:
      config:
        - subnet: 172.30.0.0/24
        - subnet: 2001:db8::/64
  back:
  outside: {external: true}
