# One host of a three-host cluster. Run this on each host, with its own address and the same password:
#
#   export QUORIS_ADDRESS=10.0.0.1 QUORIS_PASSWORD=…
#   export QUORIS_HOST_1=10.0.0.1 QUORIS_HOST_2=10.0.0.2 QUORIS_HOST_3=10.0.0.3
#   docker compose -f deploy/compose.machine.yaml up -d --build
#
# Then once, on any of them:
#
#   docker compose -f deploy/compose.machine.yaml exec nodes \
#       cluster-cli create 10.0.0.1:6379 10.0.0.2:6379 10.0.0.3:6379
#
# For a standby site, start its hosts in the same way, and run `cluster-cli site add` instead of `create`.
#
# Cluster clients connect to port 6379 of any host, and other clients to HAProxy on port 6579.
#
# QUORIS_NODES sets the nodes per host, and so the number of shards. Use one node per core.

version: "2.4"

services:
  nodes:
    image: quoris:latest
    build: ..
    restart: unless-stopped
    # Redirects contain the host's own address, so no address translation is needed.
    network_mode: host
    command: [--dir, /data]
    environment:
      QUORIS_CONF_BIND: ${QUORIS_ADDRESS:?the address of this machine}
      QUORIS_CONF_NODES: ${QUORIS_NODES:-3}
      QUORIS_CONF_CLUSTER_REQUIRE_JOIN: "yes"
      QUORIS_CONF_STANDALONE_PORT: 6479
      QUORIS_CONF_ADMIN_PORT: 7100
      QUORIS_CONF_REQUIREPASS: ${QUORIS_PASSWORD:?the password for clients}
      QUORIS_PASSWORD: ${QUORIS_PASSWORD}
      REDISCLI_AUTH: ${QUORIS_PASSWORD}
    # A node that has not joined the cluster is not healthy.
    healthcheck:
      test: redis-cli -h ${QUORIS_ADDRESS} cluster info | grep cluster_state:ok
    # Allows time for each node to transfer leadership before it stops.
    stop_grace_period: 20s
    volumes:
      - data:/data

  haproxy:
    image: ${HAPROXY_IMAGE:-haproxy:2.8}
    restart: unless-stopped
    network_mode: host
    command: [haproxy, -db, -f, /etc/haproxy.cfg]
    environment:
      QUORIS_LISTEN: ${QUORIS_ADDRESS}:6579
      QUORIS_ADMIN_PORT: 7100
      QUORIS_HOST_1: ${QUORIS_HOST_1:?the address of the first host}
      QUORIS_HOST_2: ${QUORIS_HOST_2:?the address of the second host}
      QUORIS_HOST_3: ${QUORIS_HOST_3:?the address of the third host}
    volumes:
      - ./haproxy.cfg:/etc/haproxy.cfg:ro
    # HAProxy would otherwise wait for idle connections.
    stop_signal: SIGTERM

volumes:
  data:
