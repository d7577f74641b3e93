# Every key under x-shoal must be known, and x-shoal must be in a place that has it.
x-shoal: {backups: {to: far}}
services:
  db:
    image: postgres
    deploy: {x-shoal: {backup: {to: far}}}
    x-shoal: {pre-backup: [], x-note: text, post_backup: [{user: root}]}
volumes:
  sized: {x-shoal: {size: 20G}}
  nowhere: {x-shoal: {backup: {every: 1h}}}
  often: {x-shoal: {backup: {to: far, every: 10ms}}}
  wrong: {x-shoal: {backup: {to: far, keep: {dayly: 7, last: 0}, consistency: frozen}}}
  share:
    driver_opts: {type: nfs, o: addr=10.0.0.1, device: ":/share"}
    x-shoal: {backup: {to: far}}
