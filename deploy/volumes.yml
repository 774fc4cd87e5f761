# Overlay: the volume driver `dfs` on every host (docs/volumes.md). It works with the other overlays, in any order.
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/volumes.yml dfs
version: "3.8"

services:
  # Enrols its host, and starts the privileged container that serves the volumes. Updating it stops no container.
  volumes:
    image: ${DFS_IMAGE:-dfs:latest}
    # For the engine's socket, which makes it root on its host in any case.
    user: "0"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      DFS_NODE_CLASS: dfslib.volumes.agent.node.AgentNode
      # It serves only its health check.
      DFS_HOST: 127.0.0.1
      DFS_AGENT_DRIVER: ${VOLUME_DRIVER:-dfs}
      DFS_AGENT_OPTIONS: ${VOLUME_OPTIONS:-}
      DFS_AGENT_PORTS: name=${NAME_PORT:-8180},name2=${NAME2_PORT:-8182},name3=${NAME3_PORT:-8183},data=${DATA_PORT:-8181}
      DFS_LOG_LEVEL: ${DFS_LOG_LEVEL:-INFO}
      DFS_LOG_FORMAT: ${DFS_LOG_FORMAT:-text}
    volumes:
      - {type: bind, source: "${DOCKER_SOCKET:-/var/run/docker.sock}", target: /var/run/docker.sock}
      # The agent's key and token. Without `nocopy`, the directory would belong to the image's user.
      - {type: volume, source: agent, target: /data, volume: {nocopy: true}}
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
    restart: unless-stopped
    healthcheck:
      test: ["CMD", "/opt/dfs/bin/python", "-I", "-S", "/opt/dfs/app/dfslib/runtime/healthcheck.py"]
      interval: 5s
      timeout: 30s
      retries: 6
      # The namenode may be waiting for datanodes, a restore or a migration.
      start_period: 24h
    deploy:
      mode: global
      endpoint_mode: dnsrr
      update_config: {parallelism: 1, delay: 2s, order: stop-first, failure_action: pause, monitor: 10s}
      rollback_config: {parallelism: 1, order: stop-first}
      restart_policy: {condition: any, delay: 1s}
      resources:
        limits: {memory: 256M}

volumes:
  agent: {driver: local}
