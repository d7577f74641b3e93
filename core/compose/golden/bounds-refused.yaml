services:
  web:
    image: web
    stop_grace_period: 2h
    logging: {driver: none, options: {max-file: 0}}
  _hidden: {image: hidden}
