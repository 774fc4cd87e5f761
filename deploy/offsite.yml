# Overlay: runs the schedule of off-site backups (docs/offsite.md). It works with the other overlays, in any order.
#   docker secret create dfs_offsite offsite.env           # RESTIC_PASSWORD=... and the repository's keys
#   dfs token create --admin --name offsite | docker secret create dfs_offsite_token -
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/offsite.yml dfs
#   docker exec dfs-offsite dfs offsite add cloud s3:https://HOST/BUCKET     # on the task's host
version: "3.8"

services:
  # Starts the container STACK-offsite, which may mount DFS. That one gets these secrets, and ends with this task.
  offsite:
    image: ${DFS_IMAGE:-dfs:latest}
    command: [/opt/dfs/app/dfslib/runtime/checkout.py, dfslib.offsite.task]
    # For the engine's socket, which makes it root on its host in any case.
    user: "0"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      DFS_AGENT_PORTS: name=${NAME_PORT:-8180},name2=${NAME2_PORT:-8182},name3=${NAME3_PORT:-8183},data=${DATA_PORT:-8181}
      DFS_OFFSITE_OPTIONS: ${OFFSITE_OPTIONS:-}
    # A job with secrets of its own reads NAME.env instead of default.env. Add that, or an SSH key, here.
    secrets:
      - {source: dfs_offsite, target: default.env}
      - {source: dfs_offsite_token, target: token}
    volumes:
      - {type: bind, source: "${DOCKER_SOCKET:-/var/run/docker.sock}", target: /var/run/docker.sock}
      # restic's cache.
      - {type: volume, source: offsite, target: /data, volume: {nocopy: true}}
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
    stop_grace_period: 40s
    restart: unless-stopped
    # The namenode reports a runner that does not work, as `offsite_overdue`.
    healthcheck: {disable: true}
    deploy:
      replicas: 1
      endpoint_mode: dnsrr
      placement:
        constraints: [node.role == manager]
      update_config: {order: stop-first, failure_action: pause, monitor: 10s}
      rollback_config: {order: stop-first}
      restart_policy: {condition: any, delay: 5s}
      resources:
        limits: {memory: 256M}

secrets:
  dfs_offsite: {external: true, name: "${OFFSITE_SECRET:-dfs_offsite}"}
  dfs_offsite_token: {external: true, name: "${OFFSITE_TOKEN_SECRET:-dfs_offsite_token}"}

volumes:
  offsite: {driver: local}
