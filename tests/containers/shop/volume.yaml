# Containers that share one directory, and with it a private member.
x-shop: &shop
  image: ${COMPOSE_PROJECT_NAME}-shop
  pull_policy: never
  ports: ["127.0.0.1::8000"]
  stop_grace_period: 30s
  environment: {URL: "dqlite:///shop?dir=/data", OPTIONS: "{}"}
  volumes: ["data:/data"]

services:
  web:
    <<: *shop
    command: gunicorn shop --bind 0.0.0.0:8000 --workers 2 --timeout 180
  worker:
    <<: *shop
    command: python shop.py

volumes:
  data:
