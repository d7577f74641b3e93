# A three-member etcd cluster, on three nodes if there are that many. Each member is a service with its own volume.
# Try `shoal exec etcd_etcd1.1 etcdctl endpoint health --cluster`. Clients in the stack connect to etcd1:2379 and so on.
name: etcd

x-member: &member
  image: shoal-example/etcd:1
  pull_policy: never
  env_file: cluster.env
  healthcheck:
    test: ["CMD", "etcdctl", "endpoint", "health"] # passes only with a quorum
    interval: 10s
    start_period: 1m
    start_interval: 1s

services:
  etcd1:
    <<: *member
    environment:
      ETCD_NAME: etcd1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd1:2380
    volumes:
      - data1:/var/lib/etcd

  etcd2:
    <<: *member
    environment:
      ETCD_NAME: etcd2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd2:2380
    volumes:
      - data2:/var/lib/etcd
    x-shoal:
      placement: { prefer_apart: [etcd1] }

  etcd3:
    <<: *member
    environment:
      ETCD_NAME: etcd3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd3:2380
    volumes:
      - data3:/var/lib/etcd
    x-shoal:
      placement: { prefer_apart: [etcd1, etcd2] }

volumes:
  data1:
  data2:
  data3:
