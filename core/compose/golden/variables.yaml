services:
  web: {image: "${IMAGE:?say which image}", command: "${NO_SUCH} $1", secrets: [key]}
secrets:
  key: {file: "${KEY_FILE:?say which file}"}
