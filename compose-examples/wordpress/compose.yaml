# A blog: open the address that `shoal up` prints, to set it up. Posts and uploads are kept in volumes.
# The settings are in ./conf. Edit them and deploy again to apply them.
name: wordpress

services:
  wordpress:
    image: shoal-example/wordpress:1
    pull_policy: never
    secrets: [password]
    volumes:
      - ./conf/wordpress:/etc/wordpress
      - uploads:/var/lib/wordpress/wp-content/uploads
    extra_hosts:
      - blog.localhost:127.0.0.1 # WordPress runs its scheduled work by requesting its own URL
    depends_on:
      db: { condition: service_healthy }
    healthcheck:
      # This page needs the database, and works both before and after the setup.
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1/wp-admin/install.php"]
      interval: 10s
      start_period: 1m
      start_interval: 1s
    x-shoal:
      routes: [blog.localhost:80]

  db:
    image: shoal-example/mariadb:1
    pull_policy: never
    environment:
      MARIADB_DATABASE: wordpress
      MARIADB_USER: wordpress
      MARIADB_PASSWORD_FILE: /run/secrets/password
    secrets: [password]
    volumes:
      - ./conf/mariadb:/etc/mysql/conf.d
      - data:/var/lib/mysql
    healthcheck:
      test: ["CMD", "mariadb", "--execute", "select 1"]
      interval: 10s
      start_period: 2m
      start_interval: 1s

secrets:
  password:
    file: password.txt

volumes:
  data:
  uploads:
