services:
  db:
    image: db
    volumes:
      - data:/data:nocopy
      - nfs:/nfs
      - folder:/folder
      - /mnt:/mnt:ro,rslave
      - /a:/a:roz
      - type: bind
        source: ./b
        target: /b
        bind: {propagation: rshared, create_host_path: false, recursive: enabled}
      - type: volume
        source: data
        target: /part
        volume: {subpath: part/of, labels: {x: "y"}}
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - /var/lib/docker/containers:/logs:ro
  backup:
    image: backup
    volumes: [own:/b]
    volumes_from: ["db:ro"]
volumes:
  data: {labels: [keep=yes]}
  own: {driver: local, name: other}
  nfs:
    driver_opts: {type: nfs, o: "addr=10.0.0.1,rw", device: ":/export"}
  folder:
    driver_opts: {type: none, o: bind, device: ./folder}
