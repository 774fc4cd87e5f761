# Overlay: datanodes published on their own hosts, under the hosts' names, instead of through the routing mesh.
# Clients are redirected straight to a datanode that has the data. Use it if clients can resolve the host names,
# or on kernels without IPVS. Each host's S3 gateway answers only on that host.
#   DATA_HOST=unused docker stack deploy -c docker-compose.yml -c deploy/host-ports.yml dfs
version: "3.8"

services:
  name:
    ports:
      - {target: 8180, published: "${NAME_PORT:-8180}", protocol: tcp, mode: host}
    deploy: {endpoint_mode: dnsrr}
  data:
    environment:
      # Swarm fills in the host's name; DATA_HOST is not used.
      DFS_PUBLIC_URL: "{{.Node.Hostname}}:${DATA_PORT:-8181}"
    ports:
      - {target: 8181, published: "${DATA_PORT:-8181}", protocol: tcp, mode: host}
    deploy: {endpoint_mode: dnsrr}
  s3:
    ports:
      - {target: 8191, published: "${S3_PORT:-8191}", protocol: tcp, mode: host}
    deploy: {endpoint_mode: dnsrr}
