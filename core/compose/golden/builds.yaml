services:
  short: {build: {target: dev}}
  merged:
    image: registry.example/merged:1
    build:
      dockerfile: ../Containerfile
      args: {B: 2, FROM_CALLER: , NOT_SET: }
      labels: [two=2]
      network: host
      no_cache: true
      pull: true
      extra_hosts: {db: 10.0.0.1}
      shm_size: 128m
      tags: [merged:latest]
      cache_from: [type=registry]
      secrets: [key, {source: word, target: other}, theirs, kye]
  inline:
    image: inline
    pull_policy: build
    build:
      network: mine
      dockerfile_inline: |
        FROM busybox
        RUN true
  idle: {profiles: [never], build: nowhere}
