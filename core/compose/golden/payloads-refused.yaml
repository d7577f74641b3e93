services:
  web:
    image: nginx
    secrets:
      - kye
      - key
      - {source: key, target: key}
      - {source: two}
      - {source: key, target: b, mode: 999999}
      - {target: c}
      - {source: key, target: d, uid: root}
      - missing
      - unset
      - empty
      - plugin
    mem_limit: 1m
secrets:
  key: {file: ./key}
  two: {file: ./key, environment: HOME}
  missing: {file: ./no-such-file}
  unset: {environment: NOBODY}
  empty: {file: /dev/null}
  plugin: {driver: vault, file: ./key}
