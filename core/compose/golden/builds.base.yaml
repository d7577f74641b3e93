services:
  short: {build: ./app}
  merged: {build: {context: ./app, args: [A=1, B=1], labels: {one: "1"}}}
  far: {build: {context: "https://example.com/x.git"}}
secrets:
  key: {file: ./key}
  word: {environment: FROM_CALLER}
  theirs: {external: true}
