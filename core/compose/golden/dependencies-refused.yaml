services:
  a: {image: x, depends_on: [b]}
  b: {image: x, depends_on: [c]}
  c: {image: x, depends_on: [a]}
  d: {image: x, depends_on: [dd, off, e, d]}
  e: {image: x, depends_on: {a: {condition: service_ready}}}
  ef: {image: x}
  off: {image: x, profiles: [debug]}
