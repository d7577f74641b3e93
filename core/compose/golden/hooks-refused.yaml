services:
  app:
    image: app
    pre_start:
      - command: /bin/prepare
    post_start:
      - {user: root}
      - {command: ""}
      - {command: []}
      - {command: a, comand: b}
      - /bin/notify
      - {command: "sh -c 'never closed"}
      - {command: a, privileged: perhaps}
      - {command: a, working_dir: relative}
    pre_stop: {command: a}
