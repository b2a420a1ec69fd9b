# The image of the program: docker build -f packaging/Dockerfile -t indelible .
# docs/containers.md describes it.

# Both images need the same C library. The base image also needs bash and useradd.
ARG BUILD_IMAGE=rust:1.95-bookworm
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
RUN cargo build --release --locked --bin indelible

# `--build-context program=DIR` replaces this stage by a folder with the program, and skips the build.
FROM scratch AS program
COPY --from=build /src/target/release/indelible /indelible

FROM ${BASE_IMAGE}
RUN useradd --uid 10001 --user-group --create-home --shell /usr/sbin/nologin indelible \
    && install -d -o indelible -g indelible -m 700 /var/lib/indelible
COPY --from=program /indelible /usr/local/bin/indelible
USER 10001:10001
WORKDIR /home/indelible
VOLUME /var/lib/indelible
EXPOSE 7000 7080
ENV INDELIBLE_HTTP=127.0.0.1:9700 HEALTH_PORT=9700 HEALTH_PATH=/livez
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/$HEALTH_PORT && printf 'GET %s HTTP/1.0\\r\\nHost: localhost\\r\\n\\r\\n' $HEALTH_PATH >&3 && read -r _ status _ <&3 && [ $status = 200 ]"]
ENTRYPOINT ["indelible"]
CMD ["--help"]
