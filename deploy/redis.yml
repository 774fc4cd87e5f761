# Overlay: the metadata log is in Redis, with a standby namenode on another manager. The cluster survives the loss of
# the namenodes' volumes, but not of the Redis volume (docs/high-availability.md).
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/redis.yml dfs
version: "3.8"

services:
  name:
    environment:
      DFS_LOG_URL: redis://redis:6379/0
    networks: [default, redis]
    deploy:
      replicas: ${NAME_REPLICAS:-2}
      placement:
        max_replicas_per_node: 1 # two namenodes cannot share a host's volume

  redis:
    image: ${REDIS_IMAGE:-redis:7}
    # It has no password: never publish its port, and attach it to no other network.
    networks: [redis]
    command: redis-server --appendonly yes --appendfsync always --save "" --maxmemory-policy noeviction --protected-mode no
    user: redis
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - redis:/data
    restart: unless-stopped
    deploy:
      replicas: 1
      endpoint_mode: dnsrr # one task needs no virtual IP, so this also works on kernels without IPVS
      placement:
        # Its volume is on one host: `docker node update --label-add dfs.redis=true HOST`.
        constraints: [node.labels.dfs.redis == true]
      update_config: {order: stop-first}
      restart_policy: {condition: any, delay: 1s}

networks:
  default: {}
  # An internal network has no link to docker_gwbridge, by which a swarm host's own processes would reach the Redis.
  redis: {internal: true}

volumes:
  redis: {driver: local}
