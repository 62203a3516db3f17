# Three nodes and a gateway on one machine, for development. Guide: docs/howto/containers.md.

name: raftkv

x-container: &container
  image: raftkv:local
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  # No node waits for another to be healthy: the first election needs all three.
  depends_on:
    init: {condition: service_completed_successfully}
  environment:
    RAFTKV_LISTEN_ADMIN: 0.0.0.0:7201
    # For `docker compose exec n1 raftkv status`.
    RAFTKV_NODES: n1:7001,n2:7001,n3:7001
    RAFTKV_PASSWORD_FILE: /etc/raftkv/password
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - |
        from http.client import HTTPConnection
        admin = HTTPConnection("127.0.0.1:7201")
        admin.request("GET", "/readyz")
        reply = admin.getresponse()
        print(reply.read().decode())
        raise SystemExit(reply.status != 200)
    interval: 5s
    timeout: 5s
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 15s
  ulimits:
    nofile: 65536
    core: 0

services:
  # Writes the config files, the peer secret and the password, once. They are in a volume because
  # a file from the host would keep its owner, and a node refuses a secret that everyone may read.
  init:
    <<: *container
    pull_policy: build
    build:
      context: ../..
      dockerfile: cluster-configs/container/Containerfile
    entrypoint:
      - sh
      - -c
      - >-
        test -e /etc/raftkv/node3.toml ||
        raftkv init --hosts n1,n2,n3 --no-tls --dir /etc/raftkv --force
    volumes: ["config:/etc/raftkv"]
  n1:
    <<: *node
    command: [start, --config, /etc/raftkv/node1.toml]
    ports: ["127.0.0.1:7001:7001", "127.0.0.1:7201:7201"]
    volumes: ["config:/etc/raftkv:ro", "n1:/var/lib/raftkv"]
  n2:
    <<: *node
    command: [start, --config, /etc/raftkv/node2.toml]
    ports: ["127.0.0.1:7002:7001", "127.0.0.1:7202:7201"]
    volumes: ["config:/etc/raftkv:ro", "n2:/var/lib/raftkv"]
  n3:
    <<: *node
    command: [start, --config, /etc/raftkv/node3.toml]
    ports: ["127.0.0.1:7003:7001", "127.0.0.1:7203:7201"]
    volumes: ["config:/etc/raftkv:ro", "n3:/var/lib/raftkv"]
  # Logs in as `default`, like the gateway of `raftkv up`. Its probes are on the same port as a
  # node's, so the health check is the same.
  gateway:
    <<: *node
    command: [gateway, --listen, "0.0.0.0:7379", --metrics, "0.0.0.0:7201"]
    ports: ["127.0.0.1:7379:7379", "127.0.0.1:7279:7201"]
    volumes: ["config:/etc/raftkv:ro"]

volumes:
  config:
  n1:
  n2:
  n3:
