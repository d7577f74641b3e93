services:
  web:
    image: web
    networks:
      front:
        aliases: [www, shop]
      back:
        priority: 10
      vault:
        priority: 1000
    ports: ["8080:80"]
    deploy: {endpoint_mode: vip}
  api:
    image: api
    networks: [vault, back, shared]
    expose: ["9000", "9001-9005/udp"]
    deploy: {endpoint_mode: dnsrr}
  gateway:
    image: gw
    networks:
      back: {priority: 5}
      front: {gw_priority: 1}
      shared:
  plain:
    image: plain
  emptied:
    image: plain
    networks: {}
  away:
    image: away
    networks: [outside]
  printer:
    image: printer
    networks:
      lan: {ipv4_address: 192.168.8.130}
      six:
  hosted:
    image: hosted
    networks: [hostnet]
  alone:
    image: alone
    network_mode: none
  bridged:
    image: bridged
    network_mode: bridge
networks:
  front:
    driver: overlay
    attachable: true
    driver_opts: {encrypted: "false"}
    labels: [tier=front, seen]
    ipam:
      driver: default
      config:
        - subnet: 10.77.0.0/24
        - subnet: fd00:77::/64
  back: {enable_ipv6: true}
  vault:
    internal: true
    enable_ipv6: false
    driver: bridge
  shared: {name: everyone}
  outside: {external: true, name: made-by-hand}
  hostnet: {external: true, name: host}
  lan:
    driver: macvlan
    driver_opts: {parent: eth0.10, macvlan_mode: bridge}
    ipam:
      config:
        - subnet: 192.168.7.0/24
          ip_range: 192.168.7.128/25
          gateway: 192.168.7.1
          aux_addresses: {scanner: 192.168.7.9}
        - subnet: 192.168.8.0/24
  six: {enable_ipv4: false}
  unused: {driver: overlay}
