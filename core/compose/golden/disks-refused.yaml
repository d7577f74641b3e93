services:
  web:
    image: web
    network_mode: none
    mac_address: 02:42:ac:11:00:02
    blkio_config:
      weight: 5
      weight_device: [{path: sda, weight: 100}, {path: /dev/sda}]
      device_read_bps: [{path: /dev/sda, rate: fast}, {path: /dev/sda, rate: 1, weight: 1}]
      device_write_iops: [{path: /dev/sda, rate: 1mb}, x]
    volumes:
      - {type: image, source: "bad image", target: /a}
      - {type: image, source: a, target: /b, image: {subpath: ../x}}
      - {type: image, target: /srv}
      - {type: cluster, source: a, target: /c}
  other:
    image: other
    mac_address: ff:ff:ff:ff:ff:ff
    networks:
      default: {mac_address: "1"}
