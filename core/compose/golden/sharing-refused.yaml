services:
  vpn: { image: vpn, container_name: the-vpn }
  a: { image: a, network_mode: "service:vnp" }
  b: { image: b, network_mode: "container:the-vnp" }
  c: { image: c, network_mode: "service:vpn", ports: ["80:80"], dns: 1.1.1.1 }
  d.d: { image: d, network_mode: "service:d.d" }
  e: { image: e, platform: windows/amd64 }
  f: { image: f, platform: linux/arm/v7, build: ., pull_policy: build }
