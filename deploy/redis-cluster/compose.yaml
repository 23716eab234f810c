# Three independent Redis servers. README.md says how to start them.
name: redlock

x-server: &server
  image: redis:8.12 # never lower than what has run before; or valkey/valkey:9.2, before the first start
  command: [sh, /etc/redlock/start]
  user: "999"
  working_dir: /data
  environment:
    REDLOCK_PASSWORD: ${REDLOCK_PASSWORD:?write a password into the file .env}
    REDLOCK_SECOND_PASSWORD: ${REDLOCK_SECOND_PASSWORD:-}
    REDLOCK_OPERATOR_PASSWORD: ${REDLOCK_OPERATOR_PASSWORD:-}
    REDLOCK_MAX_TTL_SECONDS: ${REDLOCK_MAX_TTL_SECONDS:-}
  restart: unless-stopped
  stop_grace_period: 30s # the default differs between Docker Engine and Docker Desktop

services:
  redlock-1:
    <<: *server
    ports: ["${REDLOCK_ADDRESS:-127.0.0.1}:6381:6379"]
    volumes: ["./server:/etc/redlock:ro", "redlock-1:/data"]
  redlock-2:
    <<: *server
    ports: ["${REDLOCK_ADDRESS:-127.0.0.1}:6382:6379"]
    volumes: ["./server:/etc/redlock:ro", "redlock-2:/data"]
  redlock-3:
    <<: *server
    ports: ["${REDLOCK_ADDRESS:-127.0.0.1}:6383:6379"]
    volumes: ["./server:/etc/redlock:ro", "redlock-3:/data"]

volumes:
  redlock-1:
  redlock-2:
  redlock-3:
