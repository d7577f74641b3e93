services:
  built: {image: local, build: ., pull_policy: never}
  beside: {image: local, pull_policy: never}
  foreign: {image: foreign, pull_policy: never}
  periodic: {image: periodic, pull_policy: every_12h}
  wrong: {image: wrong, pull_policy: sometimes}
