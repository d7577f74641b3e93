include:
  - shared/circle.yaml
  - shared/compose.yaml
  - missing.yaml
  - https://github.com/some/where.git
  - {env_file: x}
services:
  db: {image: mine}
