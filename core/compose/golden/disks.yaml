services:
  web:
    image: web
    mac_address: 02:42:AC:11:00:02
    blkio_config:
      weight: 300
      weight_device:
        - {path: /dev/sda, weight: 400}
      device_read_bps:
        - {path: /dev/sdb, rate: 12mb}
      device_read_iops:
        - {path: /dev/sdb, rate: 120}
      device_write_bps:
        - {path: /dev/sdb, rate: "1024k"}
      device_write_iops:
        - {path: /dev/sdb, rate: 30}
        - {path: /dev/sdc, rate: 0}
    volumes:
      - {type: image, source: "site:2", target: /srv}
      - {type: image, source: "site:2", target: /etc/site, image: {subpath: /conf}}
    networks:
      back:
      front: {mac_address: 02-42-ac-11-00-03}
  helper:
    image: web
    volumes_from: [web]
    blkio_config:
networks:
  front:
  back: {internal: true}
