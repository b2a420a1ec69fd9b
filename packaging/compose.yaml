# Three nodes and the page, at http://127.0.0.1:7080/. In this folder: docker compose up
# docs/containers.md has the commands for daily use.
name: indelible

x-container: &container
  build:
    context: ..
    dockerfile: packaging/Dockerfile
  configs:
    - source: cluster
      target: /etc/indelible/cluster.toml
  init: true
  restart: unless-stopped
  cap_drop: ["ALL"]

x-node: &node
  <<: *container
  environment:
    INDELIBLE_CLUSTER_FILE: /etc/indelible/cluster.toml
    INDELIBLE_STORE: /var/lib/indelible/store
    INDELIBLE_LISTEN: 0.0.0.0:7000
    HEALTH_PATH: /readyz

services:
  node0:
    <<: *node
    command: ["node", "--init", "--id", "0"]
    volumes: ["node0:/var/lib/indelible"]
  node1:
    <<: *node
    command: ["node", "--init", "--id", "1"]
    volumes: ["node1:/var/lib/indelible"]
  node2:
    <<: *node
    command: ["node", "--init", "--id", "2"]
    volumes: ["node2:/var/lib/indelible"]
  page:
    <<: *container
    command: ["web", "/etc/indelible/cluster.toml", "--listen", "0.0.0.0:7080"]
    environment:
      HEALTH_PORT: "7080"
      HEALTH_PATH: /
      # These two come from your shell, or from a file .env in this folder.
      INDELIBLE_JOIN_CODE:
      INDELIBLE_MODERATOR_SECRET:
    volumes: ["page:/var/lib/indelible"]
    # Without 127.0.0.1, everybody who reaches this machine can read and write.
    ports: ["127.0.0.1:7080:7080"]

configs:
  cluster:
    file: compose-cluster.toml

volumes:
  node0:
  node1:
  node2:
  page:
