# One image for every part of DFS: namenode, datanode, S3 gateway, command line, mount.
ARG BASE_IMAGE=python:3.12-slim-trixie

FROM ${BASE_IMAGE} AS build
# One virtual environment, exactly as locked. The final image omits pip, compilers, source maps, syntax colouring,
# and boto3's descriptions of services other than S3.
RUN python3 -m venv /opt/dfs
COPY requirements/runtime.lock /tmp/runtime.lock
RUN /opt/dfs/bin/python -m pip install --no-cache-dir --disable-pip-version-check --no-compile \
        --require-hashes -r /tmp/runtime.lock \
    && /opt/dfs/bin/python -m pip uninstall -y --quiet pygments setuptools pip \
    && find /opt/dfs -name '*.map' -path '*/swagger_ui_bundle/*' -delete \
    && find /opt/dfs/lib/*/site-packages/boto*/data -mindepth 1 -maxdepth 1 -type d ! -name s3 -exec rm -r {} + \
    && find /opt/dfs -depth -name __pycache__ -type d -exec rm -r {} +
COPY server.py dfs.py name_node.py data_node.py export_node.py s3_node.py webdav_node.py http_client.py /opt/dfs/app/
COPY dfs /opt/dfs/app/dfs
COPY dfslib /opt/dfs/app/dfslib
RUN ln -s ../app/dfs.py /opt/dfs/bin/dfs \
    && /opt/dfs/bin/python -m compileall -q --invalidation-mode unchecked-hash /opt/dfs/lib /opt/dfs/app

FROM ${BASE_IMAGE}
# For off-site backups, which need restic 0.17 or later: Debian 13 has it. ssh is for repositories on SFTP.
RUN apt-get update && apt-get install -y --no-install-recommends restic openssh-client \
    && rm -r /var/lib/apt/lists/* && apt-get clean
RUN groupadd --gid 8180 dfs && useradd --uid 8180 --gid dfs --no-create-home --home-dir /data --shell /usr/sbin/nologin dfs \
    && mkdir /data /run/dfs && chown dfs:dfs /data /run/dfs
COPY --from=build /opt/dfs /opt/dfs
ENV PATH=/opt/dfs/bin:/opt/dfs/app:$PATH \
    PYTHONPATH=/opt/dfs/app \
    PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 \
    DFS_DB_PATH=/data/namenode \
    DFS_FS_ROOT=/data/blocks \
    DFS_LOCAL_SOCKET=/run/dfs
USER dfs
VOLUME /data
EXPOSE 8180
# Exec form, so that SIGTERM reaches the server, which finishes running requests and notifies the namenode.
ENTRYPOINT ["/opt/dfs/bin/python"]
CMD ["/opt/dfs/app/server.py"]
# Swarm kills unhealthy containers, so these limits catch a hung process but tolerate an overloaded host.
# A datanode first becomes healthy when replication has caught up, which can take hours, and stays so while it responds.
HEALTHCHECK --interval=5s --timeout=30s --start-period=24h --retries=6 \
    CMD ["/opt/dfs/bin/python", "-I", "-S", "/opt/dfs/app/dfslib/runtime/healthcheck.py"]
