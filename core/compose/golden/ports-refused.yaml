services:
  web:
    image: web
    ports:
      - "8000-8010:80"
      - "8000-8001:80-82"
      - "localhost:80:80"
      - "80:80:80"
      - "53:53/dccp"
      - "70000:80"
      - "90-80:90-80"
      - {published: 80}
      - {target: 80, published: 8000-8010}
      - {target: 81, host_ip: nowhere}
      - {target: 82, mode: everywhere}
      - {target: 83, protokol: udp}
      - [80]
  wide:
    image: web
    ports: ["1-2000"]
  hosted:
    image: web
    network_mode: host
    ports:
      - "8080:80"
      - "80"
      - "127.0.0.1:9000:9000"
