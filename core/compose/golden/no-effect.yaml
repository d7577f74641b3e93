# Notes, which --strict accepts.
services:
  web:
    image: web
    cpu_count: 2
    isolation: default
    develop: {watch: [{action: sync, path: ., target: /src}]}
    volumes:
      - {type: bind, source: ., target: /src, bind: {selinux: z}}
      - kept:/kept
volumes:
  kept: {external: true}
