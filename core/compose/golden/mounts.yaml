services:
  data:
    image: data
    container_name: files
    volumes: [/var/www, /var_www]
    tmpfs: ["/run:exec"]
  reader: {image: reader, volumes_from: ["container:files:ro"]}
  twice:
    image: twice
    volumes: [./a:/same, ./a:/same/, ./a:/other/, ./b:/other, ./a:/up/../down]
  modes:
    image: modes
    volumes:
      - {type: tmpfs, target: /octal, tmpfs: {mode: 1777}}
      - {type: tmpfs, target: /decimal, tmpfs: {mode: 1023}}
      - {type: tmpfs, target: /only-decimal, tmpfs: {mode: 493}}
      - {type: tmpfs, target: /read-only, tmpfs: {mode: 555}}
