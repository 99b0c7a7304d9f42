# One of three real machines. On each of them, with its own address and the same password:
#
#   export QUORIS_ADDRESS=10.0.0.1 QUORIS_PASSWORD=…
#   docker-compose -f deploy/compose.machine.yaml up -d --build
#
# Then once, on any of them:
#
#   docker-compose -f deploy/compose.machine.yaml exec nodes \
#       cluster-cli create 10.0.0.1:6379 10.0.0.2:6379 10.0.0.3:6379
#
# There are as many shards as each machine has nodes: QUORIS_NODES, one for each core.

version: "2.4"

services:
  nodes:
    image: quoris:latest
    build: .
    restart: unless-stopped
    # Clients are redirected to the machine's own address, and nothing has to be translated.
    network_mode: host
    command: [--dir, /data]
    environment:
      QUORIS_CONF_BIND: ${QUORIS_ADDRESS:?the address of this machine}
      QUORIS_CONF_NODES: ${QUORIS_NODES:-3}
      QUORIS_CONF_CLUSTER_REQUIRE_JOIN: "yes"
      QUORIS_CONF_ADMIN_PORT: 7100
      QUORIS_CONF_REQUIREPASS: ${QUORIS_PASSWORD:?what clients have to say}
      QUORIS_PASSWORD: ${QUORIS_PASSWORD}
    healthcheck:
      test: [CMD, /bin/cluster-cli, ping, "${QUORIS_ADDRESS}:6379"]
    # Each node hands its leadership over before it stops.
    stop_grace_period: 20s
    volumes:
      - data:/data

volumes:
  data:
