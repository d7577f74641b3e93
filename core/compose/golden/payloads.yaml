services:
  web:
    image: nginx
    secrets:
      - key
      - source: token
        target: other
        uid: "103"
        gid: 104
        mode: 0440
      - {source: shared, target: /etc/pass, mode: "0400"}
      - {source: from-elsewhere, mode: 288}
    configs:
      - site
      - {source: inline, target: /etc/inline.conf, mode: 0o644}
      - {source: inline, target: relative, mode: 444}
  idle:
    image: nginx
    profiles: [never]
    secrets: [unread]
secrets:
  key: {file: ./key}
  token: {environment: FROM_CALLER, labels: {a: b}, template_driver: golang}
  shared: {external: true}
  from-elsewhere: {external: true, name: real}
  unread: {file: ./no-such-file}
configs:
  site: {file: key, name: site-2}
  inline:
    content: |
      home=${HOME}
