# syntax=docker/dockerfile:1
# The image holds the files of the tarball. In the repository's root:
#   docker build -f deploy/Dockerfile -t cribwork .                             builds the tarball first
#   docker build -f deploy/Dockerfile -t cribwork --build-arg TARBALL=dist .    takes it from dist/
ARG TARBALL=source

# Debian 12 is the oldest supported system. Its own GCC is used, so that the binary runs with its libstdc++.
FROM rust:1.100-bookworm AS toolchain
COPY --from=node:26-bookworm-slim /usr/local /usr/local
COPY --from=python:3.15-slim-bookworm /usr/local /usr/local
RUN ldconfig

FROM toolchain AS source
WORKDIR /src
COPY deploy/setup.sh deploy/
RUN deploy/setup.sh && deploy/setup.sh dist
COPY . .
# The context has no .git, so `--version` needs --build-arg CRIBWORK_COMMIT=$(git rev-parse HEAD).
ARG CRIBWORK_COMMIT
# --build-arg PGO=0 builds without a profile, and so compiles only once.
ARG PGO
# Registry and build output are kept between builds: RocksDB is compiled once.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/root/.cache/cribwork \
    make dist

FROM scratch AS dist
COPY dist/*.tar.gz /src/dist/

FROM ${TARBALL} AS tarball

FROM debian:bookworm-slim
# The certificates are for backups to S3.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 cribwork \
    && useradd --uid 10001 --gid cribwork --no-create-home --shell /usr/sbin/nologin cribwork \
    && install -d -o cribwork -g cribwork -m 0750 /var/lib/cribwork
# The last command fails if the binary was built for a newer glibc than the image has.
RUN --mount=from=tarball,source=/src/dist,target=/dist \
    tar -C /usr/local --strip-components=1 -xzf /dist/cribwork-*-linux-"$(dpkg --print-architecture)".tar.gz \
    && cribwork --version
# By number, so that Kubernetes can check runAsNonRoot.
USER 10001:10001
WORKDIR /var/lib/cribwork
VOLUME /var/lib/cribwork
EXPOSE 20160 20180
# On SIGINT a node transfers its leaderships before it stops.
STOPSIGNAL SIGINT
ENTRYPOINT ["/usr/local/bin/cribwork"]
CMD ["--help"]
