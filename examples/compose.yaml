# A service and its Redis, only for development and CI: see docs/containers.md#compose-for-development-and-ci
services:
  redis:
    image: redis:8.12
    healthcheck: {test: [CMD, redis-cli, ping], interval: 1s, retries: 30}
  app:
    image: my-service:1
    init: true
    stop_grace_period: 40s # above --grace, or the timeout of `shutdown`
    depends_on:
      redis: {condition: service_healthy}
    environment:
      REDLOCK_NODES: redis://redis
      REDLOCK_RESTART_PROTECTION: "off" # only for development and CI
    healthcheck:
      test: [CMD, redlock, status]
      interval: 5s
      timeout: 20s
      start_period: 20s
