# Three containers that host their members, each with another server.
x-shop: &shop
  image: ${COMPOSE_PROJECT_NAME}-shop
  pull_policy: never
  ports: ["127.0.0.1::8000"]
  stop_grace_period: 30s

x-member: &member
  DQLITE_SECRET: ${DQLITE_SECRET}
  OPTIONS: '{"member_options": {"archive": "/archive", "archive_interval": 30, "network_latency_ms": 100}}'

services:
  one:
    <<: *shop
    command: gunicorn shop --bind 0.0.0.0:8000 --workers 2 --timeout 180
    environment: {<<: *member, URL: "dqlite:///shop?dir=/data&address=one:9001&cluster=one:9001,two:9001,three:9001"}
    volumes: ["one:/data", "archive:/archive"]
  two:
    <<: *shop
    command: uvicorn shop:application --host 0.0.0.0 --interface wsgi --no-access-log
    environment: {<<: *member, URL: "dqlite:///shop?dir=/data&address=two:9001&cluster=one:9001,two:9001,three:9001"}
    volumes: ["two:/data", "archive:/archive"]
  three:
    <<: *shop
    command: python shop.py
    environment: {<<: *member, URL: "dqlite:///shop?dir=/data&address=three:9001&cluster=one:9001,two:9001,three:9001"}
    volumes: ["three:/data", "archive:/archive"]

volumes:
  one:
  two:
  three:
  archive:
