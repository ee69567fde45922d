# A cluster of three nodes, each with a worker and the dashboard. Run from the repository root:
#     export COMPOSE_FILE=deploy/docker/compose.cluster.yaml
#     docker compose build && docker compose up -d && docker compose logs -f
#     docker compose exec node2 relet enqueue greet Ada --wait
#     docker compose kill node1
#     docker compose exec node2 relet cluster health
# On a single host this is only a trial setup, because the host remains a single point of failure.
name: relet-cluster

x-node: &node
  image: relet-cluster
  pull_policy: never
  restart: unless-stopped
  init: true # Reaps orphaned processes that tasks leave behind.
  environment:
    RELET_URL: cluster:////cluster/cluster.toml
    RELET_LOCK_DIR: /run/relet/locks
    FORWARDED_ALLOW_IPS: "${FORWARDED_ALLOW_IPS:-127.0.0.1}"
  # On the first start, node1 initializes the cluster, and the other nodes wait for its cluster.toml.
  entrypoint:
    - sh
    - -euc
    - |
      if [ "$$(hostname)" = node1 ] && [ ! -e /cluster/cluster.toml ]; then
        relet cluster init node1 node2 node3 --file /cluster/cluster.toml --folder /data
      fi
      until [ -e /cluster/cluster.toml ]; do sleep 1; done
      exec relet "$$@"
    - relet
  command: [up, --folder, /run/relet/up, --only, primary, --only, web]
  stop_grace_period: 60s # Long enough for running jobs to finish and for the node to stop afterwards.
  read_only: true
  tmpfs: ["/tmp", "/run/relet:uid=10001,gid=10001,mode=0700"]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  node1:
    <<: *node
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      args:
        PACKAGES: etcd-server
    hostname: node1
    ports: ["127.0.0.1:8701:8700"]
    volumes: ["${APP:-./app}:/app:ro", "cluster:/cluster", "node1:/data", "locks1:/run/relet/locks"]

  node2:
    <<: *node
    hostname: node2
    ports: ["127.0.0.1:8702:8700"]
    volumes: ["${APP:-./app}:/app:ro", "cluster:/cluster", "node2:/data", "locks2:/run/relet/locks"]

  node3:
    <<: *node
    hostname: node3
    ports: ["127.0.0.1:8703:8700"]
    volumes: ["${APP:-./app}:/app:ro", "cluster:/cluster", "node3:/data", "locks3:/run/relet/locks"]

volumes:
  cluster: # Contains only cluster.toml, which holds the cluster's secret key.
  node1:
  node2:
  node3:
  locks1: # The workers' lock files, by which a restarted container gets its jobs back at once.
  locks2:
  locks3:
