services:
  a:
    image: x
    security_opt: [seccomp=key, seccomp=]
    volumes:
      - {type: bind, source: /a, target: /a, bind: {recursive: sometimes}}
