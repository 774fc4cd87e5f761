# Overlay: gives the WebDAV gateways the certificate of tls.yml. List it after that file and webdav.yml.
version: "3.8"

services:
  webdav:
    environment:
      DFS_TLS_CERT: /run/secrets/tls.crt
      DFS_TLS_KEY: /run/secrets/tls.key
      DFS_TLS_CA: /run/secrets/ca.crt
      DFS_TLS_MUTUAL: "1"
      DFS_NAMENODE_URL: ${WEBDAV_NAMENODE_URL:-https://name:8190/}
    secrets:
      - {source: tls-certificate, target: tls.crt}
      - {source: tls-key, target: tls.key}
      - {source: tls-ca, target: ca.crt}
