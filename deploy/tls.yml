# Overlay: HTTPS everywhere, with one certificate from `dfs ca issue` for all servers: $DFS_TLS.crt and $DFS_TLS.key
# (./dfs-tls.*). $DFS_TLS_CA (./ca/ca.crt) is the CA's certificate. Swarm stores these files as secrets.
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
  data: &joining
    environment:
      <<: *files
      DFS_NAMENODE_URL: https://name:8190/
    secrets: *secrets
  s3: *joining

# With DFS_TLS_EXTERNAL=true, the secrets must already exist (`docker secret create`) and the files are not read.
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
