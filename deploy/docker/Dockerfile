# The images of the project, one target each: `coordinator`, `worker-cpu`, `worker-cuda`.
#
#   docker build -f deploy/docker/Dockerfile --target worker-cpu .
#
# They run as uid 10001 and write only to their volumes and to /tmp, so that the root file system may
# be read-only. The coordinator's image has no libtorch; those of the workers have only the libraries
# that a worker loads.
#
# The base images are pinned by version; `--build-arg DEBIAN=debian:12.15-slim@sha256:...` pins a
# digest.
ARG RUST=rust:1.100.1-slim-bookworm
ARG DEBIAN=debian:12.15-slim
# The source of NVIDIA's forward-compatibility package. NVIDIA's runtime activates it on a host with an older driver, even
# of the same branch, and GeForce cards then fail. So it must have the first driver for CUDA 13: do not upgrade it.
ARG CUDA_COMPAT=nvidia/cuda:13.0.0-base-ubuntu24.04

# The compilers. The runtime image below has the same Debian, and so the same C library.
FROM ${RUST} AS toolchain
# Packages are not pinned: Debian keeps only the newest build of each.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends binutils g++ make python3-venv \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src

# The pinned wheels. This layer depends only on the two files that name them.
FROM toolchain AS wheels-cpu
COPY Makefile ./
COPY worker/libtorch.toml worker/
RUN --mount=type=cache,target=/root/.cache/pip \
    make setup WHEELS=cpu

# One stage for both programs: the crates that they share compile once, as on a machine. The worker
# links libtorch, so an image of the coordinator alone waits for the wheels and the worker too; every
# deployment has both.
FROM wheels-cpu AS built
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile packaged --locked -p coordinator -p worker \
 && mkdir -p /out \
 && strip --strip-debug -o /out/coordinator target/packaged/coordinator \
 && strip --strip-debug -o /out/worker target/packaged/worker \
 && cp target/packaged/libc10d_nccl.so /out/

FROM wheels-cpu AS libraries-cpu
COPY deploy/docker/libraries /usr/local/bin/
RUN libraries .libtorch/.. /out/lib libtorch_cpu.so

FROM wheels-cpu AS libraries-cuda
RUN --mount=type=cache,target=/root/.cache/pip \
    make setup WHEELS=cuda
COPY deploy/docker/libraries /usr/local/bin/
# All but the first are loaded with dlopen: the parts of cuDNN, and NVRTC.
RUN libraries .libtorch/.. /out/lib libtorch_cuda.so \
    'libcudnn_*.so.9' 'libnvrtc.so.*' 'libnvrtc-builtins.so.*' libcaffe2_nvrtc.so

# Only the image for x86-64 is required to have the package. The build fails if it has another driver.
FROM ${CUDA_COMPAT} AS cuda-compat
RUN mkdir /out \
 && if [ -d /usr/local/cuda/compat ]; then cp -a /usr/local/cuda/compat/. /out/; fi \
 && { ls /out/libcuda.so.580.65.* || [ "$(uname -m)" != x86_64 ]; }

FROM ${DEBIAN} AS runtime
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends libssl3 libstdc++6 tini \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --gid 10001 finetune \
 && useradd --no-log-init --uid 10001 --gid finetune --no-create-home --home-dir /nonexistent finetune
ENV PATH=/opt/finetune/bin:/usr/local/bin:/usr/bin:/bin
# tini runs as PID 1: it forwards SIGTERM, on which both programs shut down, and reaps children.
STOPSIGNAL SIGTERM
ARG VERSION=0.1.0
ARG REVISION=unknown
LABEL org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"

FROM runtime AS coordinator
LABEL org.opencontainers.image.title="finetune coordinator" \
      org.opencontainers.image.description="Coordinates the workers of a run, and decides when it stops"
# The coordinator downloads pretrained weights over HTTPS.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/*
COPY deploy/docker/until-ended /opt/finetune/bin/
COPY --from=built /out/coordinator /opt/finetune/bin/
# A new volume gets the owner of the folder that it is mounted on.
RUN install -d -o finetune -g finetune /runs /token
# The relative path `data/`, where the demo set is created, is in the volume. So are downloaded weights.
WORKDIR /runs
ENV XDG_CACHE_HOME=/runs/.cache
USER 10001:10001
EXPOSE 7000 9095
# Not more often: each check starts a process, and the training threads of a small machine wait for it.
# `until-ended` creates /tmp/ended when the run is over and the server has exited.
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s --retries=3 \
    CMD ["/bin/sh", "-c", "[ -e /tmp/ended ] || exec coordinator health"]
ENTRYPOINT ["/usr/bin/tini", "--", "/opt/finetune/bin/coordinator"]
CMD ["--help"]

FROM runtime AS worker
RUN install -d -o finetune -g finetune /cache /gpus
# The demo set is created in `data/`. Large temporary files go to the volume, because /tmp may be a
# tmpfs.
WORKDIR /cache
ENV TMPDIR=/cache \
    FINETUNE_CACHE_DIR=/cache \
    FINETUNE_HEALTH_FILE=/tmp/health
HEALTHCHECK --interval=30s --timeout=5s --start-period=60s --retries=3 \
    CMD ["/bin/sh", "-c", "[ -n \"$(find /tmp/health -newermt '30 seconds ago')\" ]"]
ENTRYPOINT ["/usr/bin/tini", "--", "/opt/finetune/bin/worker"]
CMD ["--help"]

FROM worker AS worker-cpu
LABEL org.opencontainers.image.title="finetune worker (CPU)" \
      org.opencontainers.image.description="Trains ResNet18 as one rank of a run, on a CPU"
COPY --from=libraries-cpu /out/lib /opt/finetune/lib
COPY --from=built /out/worker /opt/finetune/bin/
USER 10001:10001

FROM worker AS worker-cuda
LABEL org.opencontainers.image.title="finetune worker (CUDA)" \
      org.opencontainers.image.description="Trains ResNet18 as one rank of a run, on an NVIDIA GPU"
# NCCL loads libibverbs for InfiniBand and RoCE, which loads the provider for the network adapter.
# hadolint ignore=DL3008
RUN apt-get update \
 && apt-get install -y --no-install-recommends ibverbs-providers libibverbs1 \
 && rm -rf /var/lib/apt/lists/*
# For NVIDIA's container runtime, which mounts the libraries of the driver and nvidia-smi.
ENV NVIDIA_VISIBLE_DEVICES=all \
    NVIDIA_DRIVER_CAPABILITIES=compute,utility
# GKE does without that runtime, and only mounts the driver in this folder.
ENV LD_LIBRARY_PATH=/usr/local/nvidia/lib64 \
    PATH=${PATH}:/usr/local/nvidia/bin
COPY --from=cuda-compat /out /usr/local/cuda/compat
# For Compose files that start one container per GPU, with the volume /gpus.
COPY deploy/docker/claim-gpu /opt/finetune/bin/
COPY --from=libraries-cuda /out/lib /opt/finetune/lib
COPY --from=built /out/worker /out/libc10d_nccl.so /opt/finetune/bin/
USER 10001:10001
