# Three machines in one file. A member is known by its address, so addresses are fixed and the data
# is in a volume of its own.
x-instance: &instance
  build:
    context: .
    additional_contexts:
      source: ../..
  restart: unless-stopped
  stop_grace_period: 30s

x-cluster: &cluster
  CLUSTER: 172.28.0.11:9001,172.28.0.12:9001,172.28.0.13:9001
  DQLITE_SECRET: ${DQLITE_SECRET:?write it into .env, from openssl rand -hex 32}

services:
  one:
    <<: *instance
    environment: {<<: *cluster, ADDRESS: "172.28.0.11:9001"}
    networks: {members: {ipv4_address: 172.28.0.11}}
    ports: ["8001:8000"]
    volumes: ["one:/data"]
  two:
    <<: *instance
    environment: {<<: *cluster, ADDRESS: "172.28.0.12:9001"}
    networks: {members: {ipv4_address: 172.28.0.12}}
    ports: ["8002:8000"]
    volumes: ["two:/data"]
  three:
    <<: *instance
    environment: {<<: *cluster, ADDRESS: "172.28.0.13:9001"}
    networks: {members: {ipv4_address: 172.28.0.13}}
    ports: ["8003:8000"]
    volumes: ["three:/data"]

networks:
  members:
    ipam:
      config:
        - subnet: 172.28.0.0/24

volumes:
  one:
  two:
  three:
