services:
  a: {extends: b}
  b: {extends: {service: c}}
  c: {extends: a}
  d: {extends: {service: none, file: shared/common.yaml}}
  e: {extends: {service: web, file: shared/missing.yaml}}
  f: {extends: {service: circle, file: shared/common.yaml}}
  g: {extends: {file: shared/common.yaml}}
  h: {image: x, extends: nobody}
