# Three members of a cluster, and the shell of dqlite-py: docs/guide/services.md.
name: dqlite

# All services use the image that db1 builds.
x-image: &image
  image: ${COMPOSE_PROJECT_NAME}-member
  pull_policy: never

x-cluster: &cluster --cluster=db1:9001,db2:9001,db3:9001

x-secret: &secret
  DQLITE_SECRET: ${DQLITE_SECRET:?write it into .env, from openssl rand -hex 32}

x-member: &member
  <<: *image
  environment: *secret
  restart: unless-stopped
  stop_grace_period: 30s
  healthcheck:
    test: ["CMD-SHELL", "exec dqlite-py cluster ready dqlite://$$(hostname):9001"]
    interval: 5s
    start_period: 60s

services:
  db1:
    <<: *member
    build:
      context: .
      additional_contexts:
        source: ../..
    hostname: db1
    command: ["--address=db1:9001", *cluster]
    ports: ["127.0.0.1:19001:9001"]
    volumes: ["db1:/data"]
  db2:
    <<: *member
    hostname: db2
    command: ["--address=db2:9001", *cluster]
    ports: ["127.0.0.1:19002:9001"]
    volumes: ["db2:/data"]
  db3:
    <<: *member
    hostname: db3
    command: ["--address=db3:9001", *cluster]
    ports: ["127.0.0.1:19003:9001"]
    volumes: ["db3:/data"]
  shell:
    <<: *image
    profiles: [shell]
    entrypoint: ["dqlite-py"]
    command: ["shell"]
    environment:
      <<: *secret
      DQLITE_URL: dqlite://db1:9001/app?host=db2:9001&host=db3:9001

volumes:
  db1:
  db2:
  db3:
