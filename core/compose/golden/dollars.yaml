services:
  app:
    image: busybox
    command: ["sh", "-c", "echo $(date) $1"]
    environment:
      HASH: ${UNSET_NAME:-$2y$05$abc}
      EMPTY: ${UNSET_NAME}
      NOTHING:
    user: ${UNSET_NAME}
    labels: {l: "$UNSET_NAME"}
    env_file: dollar.env
