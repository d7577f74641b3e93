# Ansible compares each request with the output of `inspect`, and replaces an object that differs.
# The host test runs this playbook twice, and expects every task to change something only the first time.
- hosts: localhost
  gather_facts: false
  vars:
    idle: [sh, -c, "trap exit TERM; sleep 1000 & wait"]
    healthcheck: {test: [CMD, "true"], interval: 2s3ms4us, timeout: 2s, retries: 2}
  tasks:
    - name: Tag an image
      community.docker.docker_image_tag:
        name: busybox:1
        repository: [app:1]

    - name: Create a volume
      community.docker.docker_volume:
        name: data
        labels: {tier: back}
        recreate: options-changed

    - name: Create a network
      community.docker.docker_network:
        name: back
        labels: {tier: back}
        ipam_config:
          - {subnet: 172.29.0.0/24, gateway: 172.29.0.9, iprange: 172.29.0.128/25}

    - name: Run a container with ports, mounts and a network
      community.docker.docker_container:
        name: web
        image: app:1
        command: "{{ idle }}"
        env: {B: "2", A: "1"}
        labels: {tier: back}
        hostname: web.example
        etc_hosts: {db.example: 192.0.2.1}
        exposed_ports: ["90"]
        published_ports: ["8080:80", "8081:80", "127.0.0.1:8053:53/udp", "81"]
        volumes: ["data:/data", "/etc:/host:ro,z", "/anonymous"]
        mounts:
          - {type: tmpfs, target: /cache, tmpfs_size: 1M}
        tmpfs: ["/scratch:rw,noexec,size=64k"]
        networks:
          - {name: back, aliases: [www], ipv4_address: 172.29.0.20}
        healthcheck: "{{ healthcheck }}"
        restart_policy: on-failure
        restart_retries: 2
        comparisons: {networks: strict, published_ports: strict, volumes: strict}

    - name: Run a container with limits, in the namespaces of the first
      community.docker.docker_container:
        name: sidecar
        image: app:1
        command: "{{ idle }}"
        network_mode: container:web
        pid_mode: container:web
        user: user
        groups: ["2000"]
        working_dir: /tmp
        init: false
        read_only: true
        capabilities: [net_admin]
        cap_drop: [all]
        security_opts: [no-new-privileges]
        cpu_period: 50000
        cpu_quota: 25000
        cpu_shares: 900
        memory: 64M
        pids_limit: 20
        shm_size: 8M
        ulimits: ["nofile:1000:2000"]
        stop_signal: "15"
        stop_timeout: 2
        log_driver: json-file
        log_options: {max-size: 1m, max-file: "2", labels: tier}

    - name: Create a swarm
      community.docker.docker_swarm:
        advertise_addr: 127.0.0.1
        task_history_retention_limit: 7

    - name: Create a secret
      community.docker.docker_secret: {name: key.pem, data: secret}

    - name: Create a config
      community.docker.docker_config: {name: app.conf, data: config}

    - name: Create an overlay network
      community.docker.docker_network: {name: front, driver: overlay, attachable: true}

    - name: Create a service
      community.docker.docker_swarm_service:
        name: api
        image: app:1
        args: "{{ idle }}"
        replicas: 2
        env: [B=2, A=1]
        labels: {tier: front}
        container_labels: {role: api}
        hosts: {db.example: 192.0.2.1}
        cap_add: [net_admin]
        healthcheck: "{{ healthcheck }}"
        secrets:
          - {secret_name: key.pem, uid: "1000", mode: 0400}
        configs:
          - {config_name: app.conf, filename: /etc/app.conf}
        mounts:
          - {type: volume, source: data, target: /data, readonly: true}
        networks:
          - {name: front, aliases: [backend]}
        publish:
          - {published_port: 8090, target_port: 80}
        limits: {cpus: 0.5, memory: 32M}
        reservations: {memory: 8M}
        placement:
          constraints: [node.role == manager]
        restart_config: {condition: on-failure, delay: 2s, max_attempts: 3}
        update_config: {parallelism: 2, order: start-first, max_failure_ratio: 0.25}
        stop_grace_period: 3s
