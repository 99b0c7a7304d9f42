# Minimal image with quoris-node and cluster-cli. Run deploy/rootfs.sh first to
# build both and prepare the files that are copied here.
FROM scratch
COPY rootfs/system/ /
# A new volume mounted at /data inherits this owner.
COPY --chown=10001:10001 rootfs/owned/ /
USER 10001:10001
ENV PATH=/bin
WORKDIR /data
VOLUME /data
# Cluster, standalone and cluster bus ports. With `--nodes N`, each is the first of N consecutive ports.
EXPOSE 6379 6479 16379
HEALTHCHECK --interval=2s --timeout=4s --start-period=10s --retries=5 \
    CMD ["/bin/cluster-cli", "ping", "127.0.0.1:6379"]
ENTRYPOINT ["/bin/quoris-node"]
# Protected mode is on: only clients inside the container are served until a password is set.
# Mount a file with the password and name it in QUORIS_CONF_REQUIREPASS_FILE for the node
# and in QUORIS_PASSWORD_FILE for the health check.
CMD ["--port", "6379", "--standalone-port", "6479", "--bind", "0.0.0.0", "--dir", "/data"]
