services:
  agent:
    image: agent
    container_name: my-agent
    hostname: box
    privileged: true
    pid: host
    ipc: host
    uts: host
    userns_mode: host
    cgroup: host
    runtime: runc
    cpuset: 0-1
    cpu_shares: 512
    cpu_quota: 50000
    devices:
      - /dev/ttyUSB0
      - /dev/sda:/dev/xvda:r
      - /dev/fuse:rw
      - {source: /dev/dri, target: /dev/gpu, permissions: rw}
    device_cgroup_rules: ["c 42:* rmw"]
    security_opt:
      - seccomp=unconfined
      - apparmor:unconfined
      - label=disable
      - no-new-privileges
  other:
    image: agent
    uts: host
    ipc: shareable
    cgroup: private
    tmpfs: ["/run:size=16M,mode=1750,exec"]
    environment:
      NODE: "{{.Node.Hostname}}"
      TIER: '{{if eq .Task.Slot "1"}}first{{else}}other{{end}}'
    volumes: ["/srv/data_{{.Node.Hostname}}:/data"]
    network_mode: none
