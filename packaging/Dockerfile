# The image of the program: docker build -f packaging/Dockerfile -t indelible .
# docs/containers.md describes it.

# Both images need the same C library. The base image also needs bash, useradd and util-linux.
ARG BUILD_IMAGE=rust:1.100-trixie
ARG BASE_IMAGE=debian:trixie-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
# Only what cargo reads is copied, so that a change of any other file compiles nothing.
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY benches benches
COPY examples examples
COPY tests/golden/scripts tests/golden/scripts
COPY src src
# The caches keep the compiled dependencies. Cargo compares the times of files, so without `touch`
# a checkout with older files would get the program of the previous build.
RUN --mount=type=cache,id=indelible-registry,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,id=indelible-target,target=/src/target,sharing=locked \
    touch src/lib.rs src/main.rs \
    && cargo build --release --locked --bin indelible \
    && cp target/release/indelible /indelible

# `--build-context program=DIR` replaces this stage by a folder with the program, and skips the build.
# Docker Engine 20.10 does not have this flag.
FROM scratch AS program
COPY --from=build /indelible /indelible

FROM ${BASE_IMAGE}
# The home directory is the working directory, so every user of `docker run --user` needs access.
RUN useradd --uid 10001 --user-group --no-create-home --shell /usr/sbin/nologin indelible \
    && install -d -o indelible -g indelible -m 755 /home/indelible \
    && install -d -o indelible -g indelible -m 700 /var/lib/indelible
# The modes are given, because those of a checkout depend on its umask and its system.
COPY --chmod=755 packaging/image/indelible-* /usr/local/bin/
COPY --chmod=755 --from=program /indelible /usr/local/bin/indelible
USER 10001:10001
WORKDIR /home/indelible
EXPOSE 7000 7080
# There is no VOLUME instruction. It would create an anonymous volume, which passes the check for
# lasting storage, although `docker run --rm` and the restart of a pod delete it.
ENV INDELIBLE_VOLUME=/var/lib/indelible
ENV INDELIBLE_HTTP=127.0.0.1:9700 HEALTH_PORT=9700 HEALTH_PATH=/livez
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["indelible-health"]
ENTRYPOINT ["indelible"]
CMD ["--help"]
