services:
  a:
    image: a
    mem_limit: 64m
    memswap_limit: 32m
    mem_swappiness: high
    networks:
      lan: {ipv4_address: 172.31.0.2, ipv6_address: 172.30.0.2}
  b:
    image: a
    memswap_limit: lots
    networks:
      lan: {ipv4_address: web}
    logging: {options: {max-size: big, max-file: few}}
networks:
  lan:
    ipam: {config: [{subnet: 172.30.0.0/24}]}
