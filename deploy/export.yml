# Exports a folder of one host into the tree (docs/exports.md). As an overlay, it joins over the stack's network:
#   EXPORT_FOLDER=/srv/photos EXPORT_PATH=/machines/alice/photos EXPORT_HOST=<address of the host> EXPORT_NODE=<its name> \
#     DATA_HOST=... docker stack deploy -c docker-compose.yml -c deploy/export.yml dfs
# By itself, it needs `dfs node approve`, or an admin token in EXPORT_TOKEN for its first start:
#   EXPORT_FOLDER=... EXPORT_PATH=... EXPORT_HOST=... NAMENODE_URL=http://<address of the namenode>:8180/ \
#     docker compose -f deploy/export.yml up -d
# To allow writes: EXPORT_PATH=/machines/alice/photos:rw EXPORT_READ_ONLY=false EXPORT_USER=<uid>:<gid>
version: "3.8"

services:
  export:
    image: ${DFS_IMAGE:-dfs:latest}
    # The user that reads the files. Clients see what this user can see.
    user: ${EXPORT_USER:-8180:8180}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      DFS_NODE_CLASS: export_node.ExportNode
      DFS_PORT: ${EXPORT_PORT:-8190}
      DFS_NAMENODE_URL: ${NAMENODE_URL:-http://name:8190/}
      DFS_TOKEN: ${EXPORT_TOKEN:-}
      DFS_ADVERTISE_HOST: ${EXPORT_HOST:?set EXPORT_HOST to the address by which other nodes and clients reach this host}
      DFS_EXPORT_ROOT: /export
      DFS_EXPORT_PATH: ${EXPORT_PATH:?set EXPORT_PATH to the path of the export in the tree}
      DFS_EXPORT_STATE: /var/tmp/export
    ports:
      - {target: "${EXPORT_PORT:-8190}", published: "${EXPORT_PORT:-8190}", protocol: tcp, mode: host}
    volumes:
      - type: bind
        source: ${EXPORT_FOLDER:?set EXPORT_FOLDER to the local directory to export}
        target: /export
        read_only: ${EXPORT_READ_ONLY:-true}
      # The exporter's key. A new volume inherits this directory's mode from the image, so any EXPORT_USER can write.
      - export:/var/tmp
    stop_grace_period: 40s
    restart: unless-stopped
    deploy:
      placement:
        constraints: ["node.hostname == ${EXPORT_NODE:-localhost}"]
      restart_policy: {condition: any, delay: 1s}

volumes:
  export: {driver: local}
