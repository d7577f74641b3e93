services:
  own:
    image: x
    security_opt: [seccomp=unconfined, "seccomp:./log.json"]
    volumes:
      - {type: bind, source: /a, target: /a, bind: {recursive: disabled}}
      - {type: bind, source: /b, target: /b, read_only: true, bind: {recursive: writable}}
      - {type: bind, source: /c, target: /c, read_only: true, bind: {recursive: readonly}}
  extended:
    extends: {service: base, file: other/filtered.yaml}
