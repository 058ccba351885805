# The complete system on one machine:
#
#   docker compose -f deploy/compose.yaml --profile cpu up     (or: --profile gpu)
#
# The page of the run is then at http://localhost:9095, Grafana at :3000, Prometheus at :9090, all on
# loopback only. Variables, from the shell or from a file `deploy/.env`:
#
#   WORKERS      number of workers [2]; with `gpu`, the number of GPUs to train on
#   THREADS      CPU threads of each worker [they share the processors]
#   RUN          name of the run in the volume `runs` [main]. The same name resumes the run.
#                Other images or settings need another name
#   CALTECH101   image folder on this machine, as an absolute path [a built-in demo set]
#   PRETRAINED   weight file on this machine, as an absolute path [the model's pretrained
#                weights, which the coordinator downloads once into the volume `runs`]
#   HF_ENDPOINT  mirror of the Hugging Face Hub for that download, and HF_TOKEN its token
#
# The images and the weight file must be readable by all users: the containers run as uid 10001.
name: finetune

x-hardened: &hardened
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Built from this checkout; a registry may have another image of the same name.
  pull_policy: build
  logging:
    driver: json-file
    options: { max-size: 10m, max-file: "3" }

x-coordinator-image: &coordinator-image
  image: finetune/coordinator:0.1.0
  build: { context: .., dockerfile: deploy/docker/Dockerfile, target: coordinator }

# One container has all workers of the machine: NCCL uses NVLink only between processes that share a
# host name and /dev/shm.
x-worker: &worker
  <<: *hardened
  command:
    - --coordinator=http://coordinator:7000
    - --token-file=/token/join
    - --data=coordinator
    - --nproc-per-node=${WORKERS:-2}
    # A worker waits for the coordinator for a day instead of failing, also after a run.
    - --connect-timeout=86400
    - --stay
  depends_on:
    token: { condition: service_completed_successfully }
  restart: unless-stopped
  # Draining takes up to 20 s: the current step, and the upload of state that no other rank has.
  stop_grace_period: 30s
  # NCCL and Gloo have shared buffers there; Docker's default of 64 MB is too small.
  shm_size: 1gb
  tmpfs: ["/tmp:mode=1777,size=16m"]
  networks: [training]

services:
  # Creates the join token, once. It is in a volume that only these services mount; a shared tmpfs
  # would be lost when this service exits.
  token:
    <<: [*hardened, *coordinator-image]
    entrypoint: [/bin/sh, -euc]
    command:
      - |
        umask 077
        test -s /token/join && exit
        head -c 32 /dev/urandom | base64 > /token/new
        mv /token/new /token/join
    healthcheck: { disable: true }
    network_mode: none
    volumes: ["token:/token"]

  coordinator:
    <<: [*hardened, *coordinator-image]
    entrypoint: [/usr/bin/tini, --, /opt/finetune/bin/until-ended, /opt/finetune/bin/coordinator]
    command:
      - --no-spawn
      - --listen=0.0.0.0:7000
      - --metrics-listen=0.0.0.0:9095
      - --token-file=/token/join
      - --run-dir=/runs/${RUN:-main}
      - --resume-if-exists
      - --workers=${WORKERS:-2}
      # The page and the metrics of a completed run stay for a year, or until the container stops.
      - --metrics-linger=31536000
    environment:
      # An empty value counts as not given.
      FINETUNE_DATA: ${CALTECH101:+/data}
      FINETUNE_PRETRAINED: ${PRETRAINED:+/pretrained}
      FINETUNE_THREADS_PER_WORKER: ${THREADS:-}
      HF_ENDPOINT: ${HF_ENDPOINT:-}
      HF_TOKEN: ${HF_TOKEN:-}
    depends_on:
      token: { condition: service_completed_successfully }
    restart: unless-stopped
    # 20 s for the last checkpoint, 15 s for the last scrape, and the shutdown of the workers.
    stop_grace_period: 60s
    tmpfs: ["/tmp:mode=1777,size=16m"]
    networks: [training, monitoring]
    ports: ["127.0.0.1:9095:9095"]
    volumes:
      - runs:/runs
      - token:/token:ro
      - ${CALTECH101:-no-data}:/data:ro
      - ${PRETRAINED:-/dev/null}:/pretrained:ro

  worker-cpu:
    <<: *worker
    profiles: [cpu]
    image: finetune/worker-cpu:0.1.0
    build: { context: .., dockerfile: deploy/docker/Dockerfile, target: worker-cpu }
    volumes:
      - token:/token:ro
      # An anonymous volume for the downloaded images and cached features.
      - /cache

  worker-gpu:
    <<: *worker
    profiles: [gpu]
    image: finetune/worker-cuda:0.1.0
    build: { context: .., dockerfile: deploy/docker/Dockerfile, target: worker-cuda }
    # An upper limit: only the buffers that NCCL creates take memory.
    shm_size: 16gb
    deploy:
      resources:
        reservations:
          devices: [{ driver: nvidia, count: all, capabilities: [gpu] }]
    volumes:
      - token:/token:ro
      - /cache

  prometheus:
    <<: *hardened
    image: prom/prometheus:v3.17.0
    pull_policy: missing
    user: "65534:65534"
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=30d
    restart: unless-stopped
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/healthy"]
      interval: 30s
    networks: [monitoring]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./prometheus/rules:/etc/prometheus/rules:ro
      - prometheus:/prometheus

  grafana:
    <<: *hardened
    image: grafana/grafana:13.3.2
    pull_policy: missing
    user: "472:0"
    environment:
      PROMETHEUS_URL: http://prometheus:9090
      # Anonymous users may view the dashboards; there is no account that could change them.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: "false"
      # The Prometheus data source is a plugin in the image. Grafana would unload it for an update,
      # which then fails on the read-only root file system.
      GF_PLUGINS_PREINSTALL_DISABLED: "true"
    restart: unless-stopped
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]
      interval: 30s
    tmpfs: ["/tmp:mode=1777,size=64m"]
    networks: [monitoring]
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana

networks:
  # Workers reach the coordinator and each other, and no other network.
  training: { internal: true }
  monitoring: {}

volumes:
  runs:
  token:
  no-data:
  prometheus:
  grafana:
