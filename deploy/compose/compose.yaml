# A secured DTask cluster on one machine: three schedulers, a worker and PostgreSQL.
# See docs/operations/docker.md.
name: dtask

x-restricted: &restricted
  # The images are built locally. Never pull images with these names from a registry.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-scheduler-environment: &scheduler-environment
  DTASK_PEER: 1=scheduler-1:7100,2=scheduler-2:7100,3=scheduler-3:7100
  DTASK_AUTO_REPLACE: "true"
  DTASK_DATA: /var/lib/dtask
  DTASK_GRPC: 0.0.0.0:7100
  DTASK_HTTP: 0.0.0.0:7180
  DTASK_CLUSTER_KEY: /run/secrets/scheduler/cluster.key
  DTASK_HISTORY_FILE: /run/secrets/scheduler/history.url

x-scheduler: &scheduler
  <<: *restricted
  image: dtask:0.5.0
  command: [serve]
  restart: unless-stopped
  # Give every scheduler the same limit. A node refuses new tasks at 40% of it.
  mem_limit: 1g
  depends_on:
    setup: { condition: service_completed_successfully }
    postgres: { condition: service_healthy }
  healthcheck:
    # Succeeds if this node is up to date with a leader.
    test: [CMD, /usr/bin/dtask, queue, list]
    interval: 5s
    timeout: 5s
    start_period: 30s

services:
  # Generates the cluster key and the database password, unless they exist.
  setup:
    <<: *restricted
    image: dtask-worker:0.5.0
    # The files belong to root and are readable by the schedulers' group.
    user: "0:65532"
    network_mode: none
    entrypoint: [/bin/sh, -euc]
    command:
      - |
        umask 077
        cd /run/secrets
        test -s scheduler/cluster.key || dtask cluster key scheduler/cluster.key
        test -s postgres/password || od -An -N24 -tx1 -w24 /dev/urandom | tr -d ' ' > postgres/password
        test -s scheduler/history.url ||
          echo "postgres://dtask:$$(cat postgres/password)@postgres:5432/dtask" > scheduler/history.url
        chmod 640 scheduler/cluster.key scheduler/history.url
    volumes:
      - scheduler-secrets:/run/secrets/scheduler
      - postgres-secrets:/run/secrets/postgres

  postgres:
    image: postgres:17
    restart: unless-stopped
    depends_on:
      setup: { condition: service_completed_successfully }
    environment:
      POSTGRES_USER: dtask
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres/password
    healthcheck:
      test: [CMD, pg_isready, --host, 127.0.0.1, --username, dtask]
      interval: 5s
      start_period: 30s
    networks: [database]
    volumes:
      - postgres-data:/var/lib/postgresql/data
      - postgres-secrets:/run/secrets/postgres:ro

  scheduler-1:
    <<: *scheduler
    environment:
      <<: *scheduler-environment
      DTASK_ID: "1"
      DTASK_ADVERTISE_HTTP: scheduler-1:7180
    networks: [default, database]
    ports: ["127.0.0.1:7100:7100", "127.0.0.1:7180:7180"]
    volumes:
      - scheduler-1-data:/var/lib/dtask
      - scheduler-secrets:/run/secrets/scheduler:ro

  scheduler-2:
    <<: *scheduler
    environment:
      <<: *scheduler-environment
      DTASK_ID: "2"
      DTASK_ADVERTISE_HTTP: scheduler-2:7180
    networks: [default, database]
    volumes:
      - scheduler-2-data:/var/lib/dtask
      - scheduler-secrets:/run/secrets/scheduler:ro

  scheduler-3:
    <<: *scheduler
    environment:
      <<: *scheduler-environment
      DTASK_ID: "3"
      DTASK_ADVERTISE_HTTP: scheduler-3:7180
    networks: [default, database]
    volumes:
      - scheduler-3-data:/var/lib/dtask
      - scheduler-secrets:/run/secrets/scheduler:ro

  # Creates the worker's access file, unless it exists. The worker never sees the cluster key.
  worker-token:
    <<: *restricted
    image: dtask-worker:0.5.0
    user: "0:65532"
    depends_on:
      scheduler-1: { condition: service_healthy }
      scheduler-2: { condition: service_healthy }
      scheduler-3: { condition: service_healthy }
    environment:
      DTASK_SERVER: scheduler-1:7100,scheduler-2:7100,scheduler-3:7100
      DTASK_CLUSTER_KEY: /run/secrets/scheduler/cluster.key
    entrypoint: [/bin/sh, -euc]
    command:
      - |
        cd /run/secrets/worker
        test -s worker.access ||
          dtask token create worker --role worker --children --type '*' --out worker.access
        chmod 640 worker.access
    volumes:
      - scheduler-secrets:/run/secrets/scheduler:ro
      - worker-secrets:/run/secrets/worker

  worker:
    <<: *restricted
    image: dtask-worker:0.5.0
    user: "65532:65532"
    command: [work, --allow-exec]
    restart: unless-stopped
    depends_on:
      worker-token: { condition: service_completed_successfully }
    environment:
      DTASK_ACCESS: /run/secrets/worker/worker.access
      DTASK_SERVER: scheduler-1:7100,scheduler-2:7100,scheduler-3:7100
      DTASK_DRAIN_TIMEOUT: 5m
    # Longer than the drain timeout, so that the worker can requeue unfinished attempts.
    stop_grace_period: 5m30s
    tmpfs: [/tmp]
    volumes:
      - worker-secrets:/run/secrets/worker:ro

networks:
  # Only the schedulers can reach the database.
  database:
    internal: true

volumes:
  scheduler-1-data:
  scheduler-2-data:
  scheduler-3-data:
  postgres-data:
  scheduler-secrets:
  postgres-secrets:
  worker-secrets:
