# SpanMQ in a container. From the root of the repository:
#
#   cargo xtask package --arch amd64 --format deb      (or put a package into target/dist)
#   docker build -f deploy/docker/Dockerfile -t spanmq .
#   docker run --name n1 -p 1883:1883 -v spanmq:/var/lib/spanmq spanmq --init
#
# The management API listens on loopback inside the container. To publish it, configure TLS
# (`dashboard.listeners.https`) or, on a trusted network, pass `--listen-api 0.0.0.0:18083
# --insecure`. For other settings, use environment variables (SPANMQ_A__B=value sets a.b), or mount
# a file at /etc/spanmq/spanmq.conf.

FROM docker.io/library/debian:bookworm-slim
# Create the user before installing the package, so that its ID is fixed. Links need ca-certificates
# to verify remotes. Group 0 may write the data folder, for platforms that assign their own user ID.
RUN --mount=type=bind,source=target/dist,target=/mnt \
    groupadd --gid 10001 spanmq \
    && useradd --no-log-init --uid 10001 --gid 10001 --home-dir /var/lib/spanmq --shell /usr/sbin/nologin spanmq \
    && install -d -m 770 -o spanmq -g 0 /var/lib/spanmq \
    && install -d -m 755 /etc/spanmq \
    && dpkg --install /mnt/spanmq_*_"$(dpkg --print-architecture)".deb \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends ca-certificates \
    && apt-get clean \
    && rm -rf /var/lib/apt/lists/* /etc/spanmq/*
# Replace the package's configuration, which binds to loopback and so cannot serve published ports.
COPY deploy/spanmq.conf /etc/spanmq/spanmq.conf
COPY --chmod=755 deploy/docker/healthcheck /usr/libexec/spanmq-healthcheck

USER 10001:10001
WORKDIR /var/lib/spanmq
VOLUME /var/lib/spanmq
# MQTT, MQTT over TLS, WebSocket, WebSocket over TLS, management API, cluster port.
EXPOSE 1883 8883 8083 8084 18083 5370
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["/usr/libexec/spanmq-healthcheck"]
ENTRYPOINT ["/usr/bin/spanmq", "start", "--config", "/etc/spanmq/spanmq.conf", "--data-dir", "/var/lib/spanmq"]
