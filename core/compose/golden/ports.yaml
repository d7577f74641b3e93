services:
  web:
    image: web
    ports:
      - "8080:80"
      - "8080:80/tcp"
      - "80"
      - 443
      - "127.0.0.1:8081:81/udp"
      - "127.0.0.1::82"
      - "[::1]:8083:83"
      - "0.0.0.0:8084:84"
      - "[::]:8085:85"
      - "9000-9002:7000-7002/udp"
      - "6000-6001"
      - "3868:3868/sctp"
      - target: 7000
        published: "7001"
        protocol: udp
        mode: host
        host_ip: 127.0.0.2
        name: game
        app_protocol: http
      - {target: 7002, published: 0}
      - {target: 7003, mode: ingress}
      - {target: 7004-7005, published: 7104-7105}
  hosted:
    image: web
    network_mode: host
    ports: ["8090:8090", {target: 8091, published: 8091, mode: ingress}]
