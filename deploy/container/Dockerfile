# Build from the root of the repository:
#
#   docker build -f deploy/container/Dockerfile -t quorate:0.10.0 .
#
# Apart from the base image, the build downloads only crates.
FROM rust:1-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/source/target \
    cargo build --release --locked --bin quorate && deploy/container/root target/release/quorate /image
RUN mkdir /data

FROM scratch
COPY --from=build /image /
# A new volume inherits the owner of this directory.
COPY --from=build --chown=65532:65532 /data /var/lib/quorate
USER 65532:65532
# [::] accepts both IPv4 and IPv6.
ENV QUORATE_DATA_DIR=/var/lib/quorate \
    QUORATE_CLIENT_ADDR=[::]:7101 \
    QUORATE_PEER_ADDR=[::]:7201 \
    QUORATE_ADMIN_ADDR=[::]:7301
VOLUME /var/lib/quorate
EXPOSE 7101 7201 7301
# Reads /readyz from QUORATE_ADMIN_ADDR, which needs no credentials.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["/quorate", "check", "ready"]
ENTRYPOINT ["/quorate"]
CMD ["serve"]
