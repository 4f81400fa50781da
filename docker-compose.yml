# A three-server coord cluster on one host:
#
#   docker-compose up --detach            client ports 2181 to 2183, web UI at http://127.0.0.1:2381
#   docker-compose --profile demo up      adds three workers that elect a leader, behind HAProxy:
#                                         http://127.0.0.1:8000 routes to the leader, :8001 to all
#                                         workers, and :8404 shows HAProxy's statistics
#
# A server that loses its volume copies the data from the others. Servers do not authenticate each
# other, so do not attach untrusted containers to this network.

x-node: &node
  image: ${COORD_IMAGE:-coord:local}
  build:
    context: .
    args:
      BASE: ${COORD_BASE:-python:3.12-slim-bookworm}
  init: true
  restart: unless-stopped
  read_only: true
  tmpfs: ["/tmp:size=64m"]
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  mem_limit: 768m
  cpus: 1.0
  pids_limit: 256
  ulimits: {nofile: 16384}
  stop_grace_period: 10s
  networks: [cluster]
  logging:
    options: {max-size: 10m, max-file: "3"}

x-settings: &settings
  COORD_PEERS_INSECURE: "true"
  COORD_CLUSTER_INITIAL: >-
    1=node1:2281/node1:2181/127.0.0.1:${COORD_HTTP_1:-2381},
    2=node2:2281/node2:2181/127.0.0.1:${COORD_HTTP_2:-2382},
    3=node3:2281/node3:2181/127.0.0.1:${COORD_HTTP_3:-2383}
  COORD_NODE_HTTP_NAMES: "node1,node2,node3"
  # Accept passwords without TLS from Docker's networks: HTTP is published on loopback only.
  COORD_NODE_HTTP_TRUSTED: "172.16.0.0/12,192.168.0.0/16"
  # Superuser for administration from the host: the output of `coord acl digest USER`.
  COORD_ZOOKEEPER_SUPER_DIGEST: "${COORD_SUPER_DIGEST:-}"

services:
  node1:
    <<: *node
    environment:
      <<: *settings
      COORD_NODE_ID: "1"
      COORD_NODE_ADVERTISE_PEER: node1:2281
      COORD_NODE_ADVERTISE_CLIENT: node1:2181
    volumes: ["node1:/var/lib/coord"]
    ports: ["127.0.0.1:${COORD_PORT_1:-2181}:2181", "127.0.0.1:${COORD_HTTP_1:-2381}:2381"]

  node2:
    <<: *node
    environment:
      <<: *settings
      COORD_NODE_ID: "2"
      COORD_NODE_ADVERTISE_PEER: node2:2281
      COORD_NODE_ADVERTISE_CLIENT: node2:2181
    volumes: ["node2:/var/lib/coord"]
    ports: ["127.0.0.1:${COORD_PORT_2:-2182}:2181", "127.0.0.1:${COORD_HTTP_2:-2382}:2381"]

  node3:
    <<: *node
    environment:
      <<: *settings
      COORD_NODE_ID: "3"
      COORD_NODE_ADVERTISE_PEER: node3:2281
      COORD_NODE_ADVERTISE_CLIENT: node3:2181
    volumes: ["node3:/var/lib/coord"]
    ports: ["127.0.0.1:${COORD_PORT_3:-2183}:2181", "127.0.0.1:${COORD_HTTP_3:-2383}:2381"]

  worker1: &worker
    image: ${COORD_IMAGE:-coord:local}
    profiles: [demo]
    hostname: worker1
    init: true
    restart: unless-stopped
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 128m
    networks: [cluster]
    depends_on: [node1, node2, node3]
    environment: {COORD_HOSTS: "node1:2181,node2:2181,node3:2181"}
    healthcheck: {disable: true}
    volumes: ["./examples/worker.py:/worker.py:ro"]
    entrypoint: ["python3", "/worker.py"]

  worker2:
    <<: *worker
    hostname: worker2

  worker3:
    <<: *worker
    hostname: worker3

  haproxy:
    image: ${HAPROXY_IMAGE:-haproxy:2.8}
    profiles: [demo]
    init: true
    restart: unless-stopped
    read_only: true
    cap_drop: ["ALL"]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 128m
    networks: [cluster]
    depends_on: [worker1, worker2, worker3]
    volumes: ["./deploy/haproxy/haproxy.cfg:/haproxy.cfg:ro"]
    command: ["haproxy", "-W", "-db", "-f", "/haproxy.cfg"]
    ports:
      - "127.0.0.1:${DEMO_LEADER_PORT:-8000}:8000"
      - "127.0.0.1:${DEMO_PORT:-8001}:8001"
      - "127.0.0.1:${DEMO_STATISTICS_PORT:-8404}:8404"

networks:
  cluster:

volumes:
  node1:
  node2:
  node3:
