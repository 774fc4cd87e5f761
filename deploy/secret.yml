# Overlay: a secret that all servers share, in the file DFS_SECRET (./dfs.secret). With it, datanodes outside the stack join
# without an approval, and the stack's network alone no longer admits a server. The secret can always create tokens.
#   DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/secret.yml dfs
version: "3.8"

x-secret: &secret
  environment:
    DFS_SECRET_FILE: /run/secrets/dfs
  secrets: [dfs]

services:
  name: *secret
  data: *secret
  s3: *secret

secrets:
  dfs:
    file: ${DFS_SECRET:-./dfs.secret}
