# A program that shares the network namespace of a VPN container, so it has no connectivity while the VPN is down.
# Its web interface is published by the VPN service.
name: vpn

services:
  gluetun:
    image: qmcgaw/gluetun:v3.40.0
    cap_add: [NET_ADMIN]
    devices: [/dev/net/tun]
    environment:
      VPN_SERVICE_PROVIDER: ${VPN_PROVIDER:-mullvad}
      VPN_TYPE: wireguard
      WIREGUARD_PRIVATE_KEY_SECRETFILE: /run/secrets/key
      WIREGUARD_ADDRESSES: ${VPN_ADDRESS:-10.64.0.2/32}
    secrets: [key]
    ports:
      - "${PORT:-8080}:8080"

  torrent:
    image: lscr.io/linuxserver/qbittorrent:5.1.2
    network_mode: service:gluetun
    environment:
      WEBUI_PORT: "8080"
    volumes:
      - downloads:/downloads

secrets:
  key:
    file: key.txt # of your VPN account

volumes:
  downloads:
