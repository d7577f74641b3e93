services:
  vpn:
    image: vpn
    container_name: the-vpn
    ports: ["8080:80"]
  torrent:
    image: torrent
    network_mode: service:vpn
    restart: on-failure:0
  indexer.one:
    image: indexer
    network_mode: container:the-vpn
    platform: linux/amd64
  web:
    image: registry.example/web
    build: .
    depends_on: [indexer.one]
