# Three nodes on one machine. See docs/installation.md.
name: meridian

x-node: &node
  build:
    context: ../..
    dockerfile: tools/deploy/Dockerfile
  configs:
    - source: meridian
      target: /etc/meridian/meridian.toml
  init: true
  restart: unless-stopped
  stop_grace_period: 1m
  cap_drop: [ALL]
  ulimits:
    nofile: 65536

services:
  node1:
    <<: *node
    command: [--config, /etc/meridian/meridian.toml, --node-name, node1]
    ports: ["127.0.0.1:7411:7401", "127.0.0.1:7412:7402"]
    volumes: ["node1:/data"]
  node2:
    <<: *node
    command: [--config, /etc/meridian/meridian.toml, --node-name, node2]
    ports: ["127.0.0.1:7421:7401", "127.0.0.1:7422:7402"]
    volumes: ["node2:/data"]
  node3:
    <<: *node
    command: [--config, /etc/meridian/meridian.toml, --node-name, node3]
    ports: ["127.0.0.1:7431:7401", "127.0.0.1:7432:7402"]
    volumes: ["node3:/data"]

configs:
  meridian:
    content: |
      cluster_enabled = true
      seeds = ["node1", "node2", "node3"]
      requirepass = '${MERIDIAN_PASSWORD:?set the password for clients}'
      cluster_secret = '${MERIDIAN_CLUSTER_SECRET:?set a long random text}'

volumes:
  node1:
  node2:
  node3:
