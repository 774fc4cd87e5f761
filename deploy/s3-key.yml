# Overlay: the secret of the first S3 key, from the file DFS_S3_SECRET (./s3.secret) instead of the environment.
#   DATA_HOST=... DFS_S3_ACCESS_KEY=app DFS_S3_BUCKETS=media docker stack deploy -c docker-compose.yml -c deploy/s3-key.yml dfs
# With deploy/namenodes.yml, give `name2` and `name3` the same lines.
version: "3.8"

services:
  name:
    environment:
      DFS_S3_SECRET_KEY_FILE: /run/secrets/s3
    secrets: [s3]

secrets:
  s3:
    file: ${DFS_S3_SECRET:-./s3.secret}
