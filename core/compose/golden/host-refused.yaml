services:
  a:
    image: x
    pid: "service:b"
    ipc: container:x
    uts: mine
    runtime: runsc
    devices: [nvidia.com/gpu=all, "/dev/a:/dev/b:x"]
    security_opt: [seccomp=./profile.json, apparmor=mine, "label=type:t", systempaths=unconfined]
    cpus: 2
    cpu_quota: 50000
  b:
    image: x
    container_name: a
    gpus: all
