# Three nodes and the one-time initialization of their cluster:
#   docker compose -f deploy/compose.yaml up --build -d
# On the host, commands and Cribwork's own clients work through any of the ports 20160 to 20162:
#   cribwork status
# The console is at http://127.0.0.1:20180/ui. It needs --console=open, because a connection to a published port does
# not come from the container's loopback.
name: cribwork

x-node: &node
  image: cribwork
  # node1 builds the image. Several services that build one tag at the same time collide.
  pull_policy: never
  restart: always
  # A node transfers its leaderships on SIGINT.
  stop_signal: SIGINT
  stop_grace_period: 60s
  ulimits:
    nofile: 1048576
  healthcheck:
    test: ["CMD", "bash", "-c", ": </dev/tcp/127.0.0.1/20160"]
    interval: 2s
    timeout: 2s
    retries: 15

services:
  node1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command:
      - start
      - --data-dir=/var/lib/cribwork
      - --listen=0.0.0.0:20160
      - --http=0.0.0.0:20180
      - --console=open
      - --join=node1:20160,node2:20160,node3:20160
      - --advertise=node1:20160
    volumes: ["node1:/var/lib/cribwork"]
    ports: ["127.0.0.1:20160:20160", "127.0.0.1:20180:20180"]
  node2:
    <<: *node
    command:
      - start
      - --data-dir=/var/lib/cribwork
      - --listen=0.0.0.0:20160
      - --http=0.0.0.0:20180
      - --console=open
      - --join=node1:20160,node2:20160,node3:20160
      - --advertise=node2:20160
    volumes: ["node2:/var/lib/cribwork"]
    ports: ["127.0.0.1:20161:20160", "127.0.0.1:20181:20180"]
  node3:
    <<: *node
    command:
      - start
      - --data-dir=/var/lib/cribwork
      - --listen=0.0.0.0:20160
      - --http=0.0.0.0:20180
      - --console=open
      - --join=node1:20160,node2:20160,node3:20160
      - --advertise=node3:20160
    volumes: ["node3:/var/lib/cribwork"]
    ports: ["127.0.0.1:20162:20160", "127.0.0.1:20182:20180"]

  # Initializes the cluster on the first start. Restarts cover nodes that are still coming up.
  init:
    image: cribwork
    pull_policy: never
    restart: on-failure
    depends_on:
      node1: {condition: service_healthy}
      node2: {condition: service_healthy}
      node3: {condition: service_healthy}
    environment:
      CRIBWORK_ENDPOINTS: node1:20160,node2:20160,node3:20160
    command: [init, --if-needed, --ranges=16]

volumes:
  node1:
  node2:
  node3:
