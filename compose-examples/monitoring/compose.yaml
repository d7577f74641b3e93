# Monitoring: Prometheus scrapes an exporter on every node, and Grafana displays the metrics.
# Prometheus discovers the exporters through the DNS name `tasks.node`, which resolves to all of them.
name: monitoring

services:
  node:
    image: prom/node-exporter:v1.9.1
    command: ["--path.rootfs=/host"]
    pid: host
    volumes:
      - /:/host:ro,rslave
    deploy:
      mode: global

  prometheus:
    image: prom/prometheus:v3.5.0
    configs:
      - source: prometheus.yml
        target: /etc/prometheus/prometheus.yml
    volumes:
      - metrics:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    ports:
      - "${PORT:-8080}:3000"
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/password
    secrets: [password]
    configs:
      - source: datasource.yml
        target: /etc/grafana/provisioning/datasources/prometheus.yml
    volumes:
      - dashboards:/var/lib/grafana

configs:
  prometheus.yml:
    content: |
      scrape_configs:
        - job_name: nodes
          scrape_interval: 15s
          dns_sd_configs:
            - { names: [tasks.node], type: A, port: 9100 }
  datasource.yml:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, url: "http://prometheus:9090", isDefault: true }

secrets:
  password:
    file: password.txt

volumes:
  metrics:
  dashboards:
