services:
  app:
    image: app
    environment: {MODE: live}
    post_start:
      - command: ["/bin/notify", "up now"]
        user: root
        privileged: true
        working_dir: /srv
        environment: {WHO: app, HOME: }
      - command: sh -c 'touch /tmp/started'
        environment: ["A=1", FROM_CALLER, NOBODY_HAS_THIS]
    pre_stop:
      - {command: /bin/flush, x-note: kept out}
  plain: {image: app, post_start: [], pre_stop: }
