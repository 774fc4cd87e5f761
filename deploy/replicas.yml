# Overlay: a number of datanodes (DATA_REPLICAS) wherever swarm places them, instead of one per host. Each slot has a
# volume of its own. For shared or network storage, and for trying a cluster on one host.
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/replicas.yml dfs
version: "3.8"

services:
  data:
    deploy:
      mode: replicated
      replicas: ${DATA_REPLICAS:-3}

volumes:
  data:
    driver: local
    name: '{{index .Service.Labels "com.docker.stack.namespace"}}_data_{{.Task.Slot}}'
