services:
  web:
    image: web
    networks:
      frnt: {}
      front:
        ipv4_address: 10.5.0.7
        ipv6_address: fd00::7
        link_local_ips: [169.254.8.8]
        mac_address: 02:42:ac:11:00:02
        interface_name: eth7
        driver_opts: {a: b}
        aliases: www
        prio: 1
      back: {priority: high}
    mac_address: 02:42:ac:11:00:02
    deploy: {endpoint_mode: none}
  both:
    image: x
    network_mode: none
    networks: [front]
  shared:
    image: x
    network_mode: "service:web"
  odd:
    image: x
    network_mode: weird
  undeclared:
    image: x
    networks: [host]
  mixed:
    image: x
    networks: [hostnet, front, front]
  silent:
    image: x
    network_mode: none
    ports: ["80:80"]
networks:
  front:
    driver: macvlan
    driver_opts:
      com.docker.network.bridge.enable_icc: false
      com.docker.network.driver.mtu: "1400"
      com.docker.network.bridge.nam: br0
    ipam:
      driver: dhcp
      options: {a: b}
      config:
        - {subnet: 10.5.0.0/24, gateway: 10.5.0.1, ip_range: 10.5.0.128/25, aux_addresses: {a: 10.5.0.2}}
        - subnet: 10.6.0.0/24
        - subnet: fd00::1/64
        - subnet: everything
    enable_ipv4: false
  back: {driver: host, internal: perhaps}
  other: {driver: weave, scope: swarm}
  six:
    enable_ipv6: false
    ipam: {config: [{subnet: fd00:6::/64}]}
  outside:
    external: true
    driver: overlay
    ipam: {config: [{subnet: 10.9.0.0/24}]}
  hostnet: {external: {name: host}}
