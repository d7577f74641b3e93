# Backup policies and hooks under x-shoal.
x-shoal:
  backup: {to: far, every: 1d}
services:
  db:
    image: postgres
    volumes: [data:/data, slots:/slots, cache:/cache]
    x-shoal:
      pre_backup: [{command: pg_dumpall -f /data/all.sql, user: postgres}]
      post_backup: [{command: [rm, /data/all.sql]}]
volumes:
  cache:
  data:
    x-shoal:
      backup: {to: near, every: 1h, keep: {last: 3, daily: 7}, consistency: stop, max_pause: 30s, chunks: content, exclude: [/cache]}
  slots:
    name: "slot-{{.Task.Slot}}"
    x-shoal: {backup: {to: far}}
