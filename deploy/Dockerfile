# syntax=docker/dockerfile:1
# Context: the repository's root.  docker build -f deploy/Dockerfile -t cribwork .

FROM rust:1.95-bookworm AS build
# bindgen needs libclang to read RocksDB's headers; the compiler and make are in the image.
RUN apt-get update \
    && apt-get install -y --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# Registry and build output are kept between builds: RocksDB is compiled once.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --release --locked -p cribwork-cli \
    && install -D target/release/cribwork /out/cribwork

FROM debian:bookworm-slim
RUN groupadd --system --gid 10001 cribwork \
    && useradd --system --uid 10001 --gid cribwork --no-create-home cribwork \
    && install -d -o cribwork -g cribwork -m 0750 /var/lib/cribwork
COPY --from=build /out/cribwork /usr/local/bin/cribwork
# For backups to S3 over TLS.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
USER cribwork
VOLUME /var/lib/cribwork
EXPOSE 20160 20180
# On SIGINT a node transfers its leaderships before it stops.
STOPSIGNAL SIGINT
ENTRYPOINT ["/usr/local/bin/cribwork"]
CMD ["--help"]
