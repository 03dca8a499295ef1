# Stele with a shell and the scripts of the apache/kafka and confluentinc/cp-kafka images. `make image-compat` prepares the
# build context.

# The shells are Debian's static builds: from its image, or with SHELLS=host from this machine's packages.
ARG SHELLS=debian

FROM docker.io/library/debian:12-slim AS debian
RUN apt-get update && apt-get install --yes --no-install-recommends bash-static busybox-static

FROM scratch AS host
COPY shells/ /bin/

FROM ${SHELLS} AS shells

FROM scratch
COPY rootfs/ /
COPY compat/ /
COPY --from=shells /bin/bash-static /bin/bash
COPY --from=shells /bin/busybox /bin/busybox
# As in Confluent's image, sh is bash, and the user may edit the start scripts.
RUN ["/bin/bash", "-ec", "busybox ln -s bash /bin/sh; busybox --install -s /bin; ln -s /bin/{env,bash,sh} /usr/bin; \
    mkdir -p /usr/sbin /home/appuser /var/lib/kafka/data; chmod 1777 /tmp; \
    chown -R 1000:0 /etc/confluent /etc/kafka /home/appuser /var/lib/kafka; chmod -R g+w /var/lib/kafka"]
COPY stele /usr/bin/stele
LABEL org.opencontainers.image.title="Stele with Kafka's scripts" \
      org.opencontainers.image.licenses="Apache-2.0 AND GPL-2.0-only AND GPL-3.0-or-later AND LGPL-2.1-or-later"
ENV STELE_CONTAINER=true PATH=/usr/bin:/bin:/opt/kafka/bin
USER 1000:1000
WORKDIR /home/appuser
EXPOSE 9092
CMD ["/etc/kafka/docker/run"]
