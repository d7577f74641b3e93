services:
  app:
    image: busybox
    command: [
      "sleep",
      "60"
    ]
    entrypoint: "run
  --fast"
    labels: {
  a: b, c: "d
e"
}
    attach: true
