# An image with the paths of the official `nats` image. From the root of the repository:
#   docker build -f driver/deploy/Dockerfile -t jetwake .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo install --locked --path driver --root /built
RUN sh driver/deploy/layout.sh /built/bin/jetwake /image

FROM debian:bookworm-slim
# Health checks that were written for the Alpine variant call wget or nc.
RUN apt-get update \
 && apt-get install -y --no-install-recommends busybox ca-certificates \
 && rm -r /var/lib/apt/lists/* \
 && ln -s /bin/busybox /usr/local/bin/wget \
 && ln -s /bin/busybox /usr/local/bin/nc
COPY --from=build /image/ /
ENV JETWAKE_NATS_DEFAULTS=true
EXPOSE 4222 6222 8222
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["--config", "/etc/nats/nats-server.conf"]
