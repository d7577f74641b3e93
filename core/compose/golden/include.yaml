include:
  - shared/compose.yaml
  - path: [other/one.yaml, other/two.yaml]
    project_directory: other
    env_file: other/vars.env
services:
  app:
    image: app
    depends_on: [db]
