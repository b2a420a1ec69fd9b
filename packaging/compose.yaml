# Three nodes and the page, at http://127.0.0.1:7080/. In this folder: docker compose up
# docs/containers.md has the commands for daily use, and the settings for the file .env.
name: indelible

x-container: &container
  # The service node0 builds this image for all.
  image: indelible
  pull_policy: never
  init: true
  cap_drop: ["ALL"]

# Variables describe the cluster: a mounted file would have the owner and the mode of the checkout.
x-cluster: &cluster
  INDELIBLE_CLUSTER_NAME: ${INDELIBLE_CLUSTER_NAME:-room}
  INDELIBLE_REPLICAS: node0:7000,node1:7000,node2:7000
  INDELIBLE_SERVICE: all
  # A variable without a value comes from your shell, or from the file .env in this folder.
  INDELIBLE_CLUSTER_ID:
  INDELIBLE_LOG:
  INDELIBLE_LOG_FORMAT:

x-node: &node
  <<: *container
  restart: unless-stopped
  environment:
    <<: *cluster
    INDELIBLE_STORE: /var/lib/indelible/store
    INDELIBLE_LISTEN: 0.0.0.0:7000
    # Only the containers of this project reach the nodes. Never publish a node's port without TLS.
    INDELIBLE_TLS: "off"
    # At `info`, a node logs each recovery and election. A --log flag would override the user's value.
    INDELIBLE_LOG: ${INDELIBLE_LOG:-info}
    HEALTH_PATH: /readyz

x-files: &files
  type: bind
  source: ${INDELIBLE_FOLDER:-.}
  target: /files

services:
  node0:
    <<: *node
    build:
      context: ..
      dockerfile: packaging/Dockerfile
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
    restart: unless-stopped
    command: ["web", "--listen", "0.0.0.0:7080"]
    environment:
      <<: *cluster
      # While this is a loopback address, the room needs no join code, and serves only this machine.
      INDELIBLE_PUBLISH: ${INDELIBLE_PUBLISH:-127.0.0.1}
      HEALTH_PORT: "7080"
      HEALTH_PATH: /readyz
      INDELIBLE_API: ${INDELIBLE_API_TOKENS:+0.0.0.0:7081}
      INDELIBLE_API_TOKENS:
      INDELIBLE_JOIN_CODE:
      INDELIBLE_JOIN_CODE_FILE:
      INDELIBLE_MODERATOR_SECRET:
      INDELIBLE_MODERATOR_SECRET_FILE:
      INDELIBLE_TRUSTED_PROXY:
      INDELIBLE_USER_HEADER:
      INDELIBLE_WEB_HOST:
      INDELIBLE_WEB_OPEN:
      INDELIBLE_WEB_OTHERS:
    volumes: ["page:/var/lib/indelible"]
    ports:
      - "${INDELIBLE_PUBLISH:-127.0.0.1}:7080:7080"
      # Without tokens the API is off, and the engine picks a free port, so 7081 stays available.
      - "127.0.0.1:${INDELIBLE_API_TOKENS:+7081}:7081"

  # Any command of the program: docker compose run --rm cli status
  cli:
    <<: *container
    profiles: ["tools"]
    # Root only changes to the owner of /files. The init process needs KILL to pass Ctrl-C on.
    user: "0:0"
    cap_add: ["SETUID", "SETGID", "KILL"]
    entrypoint: ["indelible-as-owner"]
    working_dir: /files
    environment:
      <<: *cluster
      HOME: /tmp
      # The stores of `master` and `demo` stay off the shared folder, which is slow on a desktop.
      INDELIBLE_DATA: /tmp/data
      INDELIBLE_DEMO_LISTEN: 0.0.0.0:7090
    volumes: [*files]
    # For the live view: docker compose run --rm --service-ports cli demo live
    ports: ["${INDELIBLE_PUBLISH:-127.0.0.1}:7090:7090"]

  # Writes the cluster's id into .env: docker compose run --rm pin
  pin:
    <<: *container
    profiles: ["pin"]
    # Root writes to the user's folder, and gives a new .env to that user.
    user: "0:0"
    cap_add: ["CHOWN", "DAC_OVERRIDE"]
    entrypoint: ["indelible-pin-id"]
    working_dir: /files
    environment: *cluster
    volumes: [".:/files"]

  # A new cluster from a backup: docker compose run --rm restore room.backup
  restore:
    <<: *container
    profiles: ["restore"]
    # Root reads the user's backup, and gives the new stores to the user of the nodes.
    user: "0:0"
    cap_add: ["CHOWN", "DAC_OVERRIDE"]
    entrypoint: ["indelible-restore-volumes"]
    working_dir: /files
    environment: *cluster
    volumes: [*files, "node0:/volumes/0", "node1:/volumes/1", "node2:/volumes/2"]

volumes:
  node0:
  node1:
  node2:
  page:
