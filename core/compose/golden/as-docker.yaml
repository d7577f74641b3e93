# Spellings that Docker accepts and that leave nothing out: at most a note, also with --strict.
services:
  proxy:
    image: proxy
    networks: [public, spelled-out, ipv4]
    restart: always
    security_opt: [no-new-privileges=True]
    tmpfs: ["/cache:noatime,size=10%"]
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - {type: bind, source: /srv, target: /srv, consistency: cached}
    deploy:
      mode: global
      placement: {max_replicas_per_node: 1}
      restart_policy: {condition: on-failure}
  media:
    image: media
    network_mode: host
    ports: ["8080:80"]
    runtime: nvidia
    environment: {NVIDIA_VISIBLE_DEVICES: "0,1"}
    depends_on:
      proxy: {condition: service_started, restart: true}
networks:
  public: {external: true, driver: overlay, attachable: true}
  spelled-out:
    driver_opts:
      com.docker.network.bridge.enable_icc: "true"
      com.docker.network.bridge.host_binding_ipv4: 0.0.0.0
  ipv4:
    enable_ipv6: false
    ipam: {config: [{subnet: 172.20.0.1/24}, {subnet: "fd00::/64"}]}
