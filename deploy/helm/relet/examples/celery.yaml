# An unchanged Celery application, with Celery's own worker and Beat. Replace the image, and `proj` in three places.
image: registry.example.org/shop:1.4
graceSeconds: 120
env:
  - {name: CELERY_LOADER, value: "relet.contrib.celery:Loader"}

worker:
  # Unless you set worker_concurrency or add --concurrency, Celery starts a process for each processor of the node.
  command: [celery, -A, proj, worker, --loglevel, info]
  # A deploy stops an old pod only when a new one has answered. Do not use this as a liveness probe: it fails during
  # an outage of the database, and Kubernetes would then restart every worker. Remove it if you use the solo pool,
  # which does not answer during a task, or if you have turned off remote control.
  startupProbe:
    exec: {command: [sh, -c, "exec celery -A proj inspect ping --timeout 10 --destination celery@$HOSTNAME"]}
    periodSeconds: 10
    timeoutSeconds: 60
    failureThreshold: 30

workerGroups:
  # Beat gets a single pod. It needs no probe, because Relet raises an alert if it stops or hangs.
  beat:
    command: [celery, -A, proj, beat, --loglevel, info, --schedule, /tmp/celerybeat-schedule]
