# Two versions of a page run side by side behind a proxy. `LIVE=green shoal stack deploy blue-green` switches versions.
# Only the proxy is updated, and its new task starts before the old one stops, so no request is lost.
name: blue-green

services:
  proxy:
    image: caddy:2-alpine
    command: ["caddy", "reverse-proxy", "--from", ":80", "--to", "${LIVE:-blue}:80"]
    ports:
      - "${PORT:-8080}:80"
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/"]
      interval: 5s
      start_interval: 500ms
      start_period: 10s
    deploy:
      update_config: { order: start-first, failure_action: rollback }

  blue:
    image: caddy:2-alpine
    command: ["caddy", "respond", "--listen", ":80", "--body", "blue"]

  green:
    image: caddy:2-alpine
    command: ["caddy", "respond", "--listen", ":80", "--body", "green"]
