# `make image` prepares the build context. The paths and the user ID are those of the apache/kafka image.
FROM scratch
COPY rootfs/ /
COPY --chown=1000:0 --chmod=0775 data/ /var/lib/kafka/data/
COPY stele /usr/bin/stele
LABEL org.opencontainers.image.title="Stele" org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.description="Replicated, partitioned log that speaks Apache Kafka's protocol"
ENV STELE_CONTAINER=true PATH=/usr/bin
USER 1000:1000
VOLUME /var/lib/kafka/data
EXPOSE 8081 9092 9644
HEALTHCHECK --interval=5s --timeout=6s --start-period=10m CMD ["stele", "ready"]
ENTRYPOINT ["stele"]
CMD ["serve"]
