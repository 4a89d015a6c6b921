# beachd and beachctl, and nothing else: there is no shell in the image.
#
#   docker build -t beachdb -f scripts/deploy/Dockerfile .
#   docker run -d --name beach --stop-timeout 30 -p 127.0.0.1:7400:7400 -v beach:/data beachdb --insecure
#   docker exec beach beachctl put beach 'fine sand'
#
# In a container beachd listens on every address, so it needs certificates or --insecure (docs/security.md).
# podman and buildah leave the health check out, unless they are called with `build --format docker`.

FROM scratch AS directories
WORKDIR /data

FROM scratch AS base
COPY --from=directories --chown=7400:7400 /data /data
USER 7400:7400
VOLUME /data
EXPOSE 7400 7401 7402
ENV BEACHD_DATA_DIR=/data BEACHD_LISTEN=0.0.0.0:7400 BEACHD_PEER_LISTEN=0.0.0.0:7401 BEACHD_HTTP=0.0.0.0:7402
# It asks at $BEACHD_HTTP: change the address there, not with --http.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["beachd", "health"]
# SIGTERM, Docker's default, drains, for --drain-timeout (15 s) at most; without --stop-timeout Docker kills after 10 s.
ENTRYPOINT ["beachd"]

# `--target prebuilt` takes the programs that the RUN command below has built on this machine.
FROM base AS prebuilt
COPY target/release/beachd target/release/beachctl /bin/

# scripts/release.sh builds this stage. An image that is given to others must have the licenses of the linked code.
FROM prebuilt AS release
COPY licenses.tar.gz /

# The replacement for etcd's image (docs/moving.md#kubernetes-with-kubeadm). Like that image, it runs as root, because only root can read kubeadm's keys.
# scripts/release/image.sh adds the link `etcd` to the programs.
FROM scratch AS etcd
COPY target/release/ /usr/local/bin/
COPY licenses.tar.gz /
EXPOSE 2379 2380
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["beachd", "health"]
CMD ["/usr/local/bin/etcd"]

FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN bash scripts/release/programs.sh target/release beachd beachctl

FROM base
COPY --from=build /src/target/release/beachd /src/target/release/beachctl /bin/
