# Stand-ins for images of a registry, built on the stand-in for Debian. `bases.py` sets the variables.
services:
  rust:
    image: ${RUST}
    build:
      context: ${TOOLCHAIN}
      # Not the documentation of the toolchain, which is most of its files.
      dockerfile_inline: |
        FROM ${DEBIAN}
        RUN apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev
        COPY bin /usr/local/rust/bin
        COPY lib /usr/local/rust/lib
        ENV PATH=/usr/local/rust/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
            CARGO_HOME=/usr/local/cargo
  prometheus:
    image: ${PROMETHEUS}
    build:
      context: ${EMPTY}
      dockerfile_inline: |
        FROM ${DEBIAN}
        RUN apt-get update && apt-get install -y --no-install-recommends prometheus wget \
         && install -d -o nobody -g nogroup /prometheus
        USER nobody
        WORKDIR /prometheus
        ENTRYPOINT ["/usr/bin/prometheus"]
