# Overlay: gives the WebDAV gateways the secret of secret.yml or namenodes.yml. List it after that file and webdav.yml.
version: "3.8"

services:
  webdav:
    environment:
      DFS_SECRET_FILE: /run/secrets/dfs
    secrets: [dfs]
