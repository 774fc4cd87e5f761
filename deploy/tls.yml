# Overlay: HTTPS everywhere, by one certificate for all servers: $DFS_TLS.crt, with its key in $DFS_TLS.key (./dfs-tls.*), as
# `dfs.py ca issue` makes them, and its CA in $DFS_TLS_CA (./ca/ca.crt). Swarm keeps them as secrets of these names.
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/tls.yml dfs
version: "3.8"

x-files: &files
  DFS_TLS_CERT: /run/secrets/tls.crt
  DFS_TLS_KEY: /run/secrets/tls.key
  DFS_TLS_CA: /run/secrets/ca.crt
  DFS_TLS_MUTUAL: "1"

x-secrets: &secrets
  - {source: tls-certificate, target: tls.crt}
  - {source: tls-key, target: tls.key}
  - {source: tls-ca, target: ca.crt}

services:
  name:
    environment:
      <<: *files
      # For `docker exec CONTAINER dfs ...`. The certificate must therefore name localhost.
      DFS_URL: https://localhost:8180/
    secrets: *secrets
  data:
    environment:
      <<: *files
      DFS_NAMENODE_URL: https://name:8190/
    secrets: *secrets

# DFS_TLS_EXTERNAL=true: `docker secret create` has made them, and the files are not read.
secrets:
  tls-certificate:
    name: ${DFS_TLS:-dfs-tls}.crt
    file: ./${DFS_TLS:-dfs-tls}.crt
    external: ${DFS_TLS_EXTERNAL:-false}
  tls-key:
    name: ${DFS_TLS:-dfs-tls}.key
    file: ./${DFS_TLS:-dfs-tls}.key
    external: ${DFS_TLS_EXTERNAL:-false}
  tls-ca:
    name: ${DFS_TLS:-dfs-tls}.ca
    file: ${DFS_TLS_CA:-./ca/ca.crt}
    external: ${DFS_TLS_EXTERNAL:-false}
