"""A deployed stack is closed to clients without a token, and open to the users of its Docker engine."""

import asyncio
import json
import os
import re
import socket
import sys
from pathlib import Path
from urllib.parse import urlsplit

import boto3
import pytest
import requests
from aiohttp import web
from botocore.config import Config

from dfslib.client.async_namenode import AsyncNameNode
from dfslib.datanode.node import DataNode
from dfslib.namenode.node import NameNode
from dfslib.runtime import docker_login, logins
from dfslib.runtime.docker_login import token_from_engine
from dfslib.version import PROTOCOL_VERSION
from dfslib.wire import routes
from http_client import HttpNameNode
from tests.cluster.harness.real_cluster import ROOT, free_ports, wait_until
from tests.cluster.harness.stranger import Stranger
from tests.cluster.harness.webdav_gateway import Dav
from tests.deadline import DEADLINE_S
from tests.mount.real_mount import Mount
from tests.swarm import documents, engine
from tests.swarm.compose import files
from tests.swarm.stack import Stack

_OVERLAYS = [] if Path("/proc/net/ip_vs").exists() else ["host-ports"]
"""The mesh needs IPVS. Without it, the same ports are published on the host."""
_OPEN = re.compile(
    r"/healthz|/login(/(password|new-password|link|oidc|oidc/start))?|/logout|/|/page/.*|/docs(/.*)?|/openapi.json"
)
"""Health checks, logins, and the login page with its files. None of them may depend on what the cluster holds."""
_SECRET = "secret-name"
_INTRODUCTION = json.dumps({"node_id": "f" * 32, "protocol": PROTOCOL_VERSION})
"""The routes for new servers check the protocol version before the credentials."""


def new_stack(name, image, *overlays, **env):
    made = Stack(name, image, list(dict.fromkeys([*_OVERLAYS, *overlays])), **env)
    made.url = made.url.replace("localhost", "127.0.0.1")
    return made


@pytest.fixture(autouse=True)
def _nobody_is_logged_in(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


@pytest.fixture
def with_engine(on_swarm, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", engine.variables()["DOCKER_HOST"])


@pytest.fixture(scope="module")
def cluster(on_swarm):
    """The default stack, with no login."""
    made = new_stack("dfs-default", on_swarm)
    try:
        made.submit()
        made.wait_settled()
        yield made
    finally:
        made.remove(volumes=True)


@pytest.fixture
def deploy(on_swarm):
    """Deploys a stack with overlays and without logging in."""
    made = []

    def start(*overlays, **env):
        made.append(new_stack(f"dfs-overlay{len(made)}", on_swarm, *overlays, **env))
        made[-1].submit()
        return made[-1]

    yield start
    for one in made:
        print(one.logs())
        one.remove(volumes=True)


@pytest.fixture
def redis_image(on_swarm):
    """Also labels this host as the one for the Redis."""
    node = engine.client().nodes.list()[0]
    node.update(node.attrs["Spec"] | {"Labels": {"dfs.redis": "true"}})
    return engine.redis_image()


def published_ports(stack):
    """Return the published port for each port in a container, as swarm reports them."""
    services = engine.client().services.list(filters={"label": f"com.docker.stack.namespace={stack.name}"})
    ports = [port for service in services for port in service.attrs["Spec"]["EndpointSpec"].get("Ports", ())]
    return {port["TargetPort"]: port["PublishedPort"] for port in ports}


async def routes_of(node):
    runner = web.AppRunner(node.app())
    await runner.setup()
    try:
        return sorted({(route.method, route.resource.canonical) for route in runner.app.router.routes()})
    finally:
        await runner.cleanup()


def requests_for(method, pattern):
    """Yield method, path and the acceptable statuses for a route. Paths name a file that exists."""
    path = re.sub(r"/?\{path\}", f"/{_SECRET}", pattern)
    path = re.sub(r"\{\w+\}", "0" * 32, path)
    if method != "*":
        yield method, path, (401, 403)
        return
    for one in ("GET", "PUT", "POST", "PATCH", "DELETE"):  # a route that only rejects what no other one matches
        yield one, path, (401, 403, 404, 405)


def reachable_from_host(container, port):
    """Return the container's addresses at which this host reaches `port` through docker_gwbridge.

    Choosing the interface needs no privileges, and keeps every packet on the test engine's bridge.
    """
    addresses = container.exec_run(["hostname", "--all-ip-addresses"]).output.decode().split()
    assert addresses
    reached = []
    for address in (one for one in addresses if ":" not in one):
        with socket.socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"docker_gwbridge")
            client.settimeout(5)
            if client.connect_ex((address, port)) == 0:
                reached.append(address)
    return reached


def test_the_setup_code_logs_in_from_anywhere(cluster):
    """Must run first: the code ends with the first admin token."""
    find, login = documents.block("docker service logs dfs_name")
    line = documents.run([find], {"dfs_name": f"{cluster.name}_name"})
    code = re.findall(r"setup code (\S{4}-\S{4}-\S{4}-\S{4})", line)[-1]
    with HttpNameNode(cluster.url) as dfs:
        with pytest.raises(PermissionError, match=f"dfs login {urlsplit(cluster.url).netloc}"):
            dfs.ls("/")
        documents.run([f"echo {code.lower()} | {login}"], {"10.0.0.1": cluster.url})
        assert dfs.ls("/") == []


def test_every_route_of_every_published_port_is_closed(cluster, tmp_path):
    token = documents.run(documents.block("docker exec"), {"dfs_name": f"{cluster.name}_name"}).strip()
    with HttpNameNode(cluster.url, token=token) as dfs:
        dfs.tee(f"/{_SECRET}", b"secret-content")
    no_namenode = f"http://127.0.0.1:{free_ports(1)[0]}/"
    nodes = {
        8180: NameNode.from_env({"DFS_DB_PATH": str(tmp_path / "name")}),
        8181: DataNode.from_env(
            {"DFS_FS_ROOT": str(tmp_path / "data"), "DFS_NAMENODE_URL": no_namenode, "DFS_LOCAL_SOCKET": "off"}
        ),
    }
    ports = published_ports(cluster)
    default = engine.run(["docker", "stack", "config", *files(option="-c")], env=cluster.env)
    assert ports.keys() == {*nodes, 8191} == set(map(int, re.findall(r"target: (\d+)", default)))
    for method, path in (("GET", "/"), ("GET", f"/fs/{_SECRET}"), ("PUT", "/bucket"), ("PUT", "/bucket/key")):
        assert requests.request(method, f"http://127.0.0.1:{ports[8191]}{path}", timeout=DEADLINE_S).status_code >= 400
    answered, count = [], 0
    for inside, node in nodes.items():
        found = asyncio.run(routes_of(node))
        assert ("GET", routes.HEALTHZ) in found
        for method, path, refusals in (request for route in found for request in requests_for(*route)):
            url, count = f"http://127.0.0.1:{ports[inside]}{path}", count + 1
            body = _INTRODUCTION if method == "POST" else None
            answer = requests.request(method, url, data=body, allow_redirects=False, timeout=DEADLINE_S)
            assert "secret-content" not in answer.text
            assert _SECRET in path or _SECRET not in answer.text
            is_preflight = method == "OPTIONS" and not answer.content
            if answer.status_code not in refusals and not _OPEN.fullmatch(path) and not is_preflight:
                answered.append((inside, method, path, answer.status_code, answer.text[:80]))
    print(f"{count} requests")
    assert not answered, "\n".join(map(str, answered))
    assert Stranger(cluster.url, "f" * 32).enrol().error == "EUNPROVEN"
    with HttpNameNode(cluster.url, token=token) as dfs:
        assert dfs.cat(f"/{_SECRET}") == b"secret-content"
        assert len(dfs.status().nodes) == 1


def test_the_host_cannot_reach_the_join_port(cluster):
    (namenode,) = cluster.containers("name")
    assert len(reachable_from_host(namenode, 8180)) > 1, "an address alone does not keep the host out"
    assert reachable_from_host(namenode, 8190) == []


def test_the_join_port_does_not_listen_in_the_ingress_network(deploy, monkeypatch):
    """Tasks are attached to that network also on a kernel without IPVS."""
    monkeypatch.setattr(sys.modules[__name__], "_OVERLAYS", [])
    stack = deploy()
    wait_until(lambda: stack.containers("name", health="healthy"), "the namenode answers", 2 * DEADLINE_S, 0.5)
    (namenode,) = stack.containers("name")
    networks = namenode.attrs["NetworkSettings"]["Networks"]
    assert networks.keys() == {"ingress", f"{stack.name}_default"}
    table = namenode.exec_run(["cat", "/proc/net/tcp"]).output.decode()
    listening = re.findall(rf"(\w{{8}}):{8190:04X} 0{{8}}:0000 0A", table)
    addresses = [socket.inet_ntoa(int(one, 16).to_bytes(4, sys.byteorder)) for one in listening]
    assert addresses == [networks[f"{stack.name}_default"]["IPAddress"]]


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="/dev/fuse is missing: nothing can be mounted here")
def test_a_mount_on_the_manager_needs_no_login(cluster, with_engine, tmp_path):
    mount = Mount(cluster.url, tmp_path / "mnt")
    try:
        mount.start()
        (tmp_path / "mnt" / "mounted").write_text("no login")
        assert mount.stop() == 0
    finally:
        mount.clean_up()
    login = logins.find(cluster.url)
    assert engine.run([sys.executable, ROOT / "dfs.py", "--url", cluster.url, "cat", "/mounted"]) == "no login"
    assert logins.find(cluster.url) == login


def test_the_login_for_an_earlier_cluster_is_replaced(cluster, with_engine):
    logins.store([cluster.url], logins.Login(f"dfs_{'0' * 8}_{'s' * 43}", is_admin=True))

    async def exists():
        async with AsyncNameNode(cluster.url) as dfs:
            return await dfs.exists("/")

    assert asyncio.run(exists())


def test_no_token_is_created_for_any_other_server(cluster, with_engine, monkeypatch):
    """Nothing is sent to these addresses: the lookup only resolves them."""
    port, resolve = cluster.env["NAME_PORT"], socket.getaddrinfo
    hosts = {"rebinding.test": ["127.0.0.1"], "localhost": ["127.0.0.1", "198.51.100.7"]}
    with monkeypatch.context() as patch:
        patch.setattr(
            socket,
            "getaddrinfo",
            lambda host, *more, **named: [
                one for name in hosts.get(host, [host]) for one in resolve(name, *more, **named)
            ],
        )
        for urls in (
            [f"http://198.51.100.7:{port}/"],
            [cluster.url, f"http://198.51.100.7:{port}/"],
            [f"http://rebinding.test:{port}/"],
            [f"http://localhost:{port}/"],
            [f"http://127.0.0.1:{free_ports(1)[0]}/"],
            [f"http://127.0.0.1:{cluster.env['DATA_PORT']}/"],
            [f"{cluster.url}proxied/"],
        ):
            assert token_from_engine(urls) == "", urls
    assert token_from_engine([f"http://localhost:{port}/"])


def test_the_pipe_of_compose_1_gives_the_same_volumes(cluster, tmp_path):
    if not engine.run(["docker-compose", "version", "--short"]).startswith("1."):
        pytest.skip("docker-compose is not version 1")
    old = new_stack("dfs-piped", cluster.env["DFS_IMAGE"])
    (tmp_path / "stack.yml").write_text(engine.run(["docker-compose", *files(old.overlays), "config"], env=old.env))
    try:
        engine.command("stack", "deploy", "--resolve-image", "never", "-c", tmp_path / "stack.yml", old.name)
        old.wait_alive(1)
        with HttpNameNode(old.url) as dfs:
            dfs.tee("/kept", b"content")
        old.remove()
        old.deploy(1)
        with HttpNameNode(old.url) as dfs:
            assert dfs.cat("/kept") == b"content"
        volumes = engine.client().volumes.list(filters={"name": f"{old.name}_"})
        assert {volume.name for volume in volumes} == {f"{old.name}_{one}" for one in ("name", "data", "s3")}
    finally:
        old.remove(volumes=True)


def test_an_export_joins_as_an_overlay(deploy, with_engine, tmp_path):
    """The client starts right after the deploy."""
    folder = tmp_path / "photos"
    folder.mkdir(0o755)
    (folder / "one").write_text("exported")
    host = socket.gethostname()
    export = {"FOLDER": folder, "PATH": "/photos", "HOST": host, "NODE": host, "PORT": free_ports(1)[0]}
    stack = deploy(ROOT / "deploy/export.yml", **{f"EXPORT_{name}": str(value) for name, value in export.items()})
    with HttpNameNode(stack.url, 2 * DEADLINE_S) as dfs:
        wait_until(lambda: any(one.state != "away" for one in dfs.status().exports), "it is exported", pause_s=0.5)


def test_the_gateways_serve_the_same_files(deploy, with_engine):
    without_mesh = {"WEBDAV_PORT_MODE": "host", "WEBDAV_ENDPOINT_MODE": "dnsrr"} if _OVERLAYS else {}
    stack = deploy(ROOT / "deploy/webdav.yml", WEBDAV_PORT=str(free_ports(1)[0]), **without_mesh)
    stack.wait_settled()
    data, urls = os.urandom(20 << 20), {port: f"http://127.0.0.1:{to}" for port, to in published_ports(stack).items()}
    with HttpNameNode(stack.url) as dfs:
        key, dav = dfs.create_s3_key(), Dav(urls[8192], "/buckets/shared", dfs.create_token().token)
        s3 = boto3.client(
            "s3", "us-east-1", endpoint_url=urls[8191], aws_access_key_id=key.access_key,
            aws_secret_access_key=key.secret_key, config=Config(proxies={}),
        )  # fmt: skip
        s3.create_bucket(Bucket="shared")
        s3.put_object(Bucket="shared", Key="by-s3", Body=data)
        assert dav.get("by-s3") == dfs.cat("/buckets/shared/by-s3") == data
        dav.put("by-webdav", data[::-1])
        assert s3.get_object(Bucket="shared", Key="by-webdav")["Body"].read() == data[::-1]
    assert Dav(urls[8192]).status("GET", "buckets/shared/by-s3") == 401


def test_the_oidc_overlay_starts_while_the_provider_is_down(deploy, with_engine, tmp_path):
    secret = tmp_path / "oidc.secret"
    secret.write_text("client secret\r\n")
    provider = {"ISSUER": "https://127.0.0.1:1", "REDIRECT_URL": "https://files.example.org/", "USER_GROUPS": "staff"}
    env = {f"DFS_OIDC_{name}": value for name, value in provider.items()}
    stack = deploy(ROOT / "deploy/oidc.yml", OIDC_SECRET=str(secret), **env)
    stack.wait_settled()
    refused = requests.post(stack.url.rstrip("/") + routes.LOGIN_OIDC_START, timeout=DEADLINE_S)
    assert (refused.status_code, "Passwords and tokens still work" in refused.text) == (503, True)
    with HttpNameNode(stack.url) as dfs:
        assert dfs.ls("/") == []


def test_the_redis_overlay_is_closed_and_works(deploy, with_engine, redis_image):
    stack = deploy("redis", REDIS_IMAGE=redis_image, NAME_REPLICAS="1")
    stack.wait_settled()
    assert requests.get(f"{stack.url}fs/", timeout=DEADLINE_S).status_code == 401
    assert Stranger(stack.url, "f" * 32).enrol().error == "EUNPROVEN"
    assert published_ports(stack).keys() == {8180, 8181, 8191}
    assert reachable_from_host(stack.containers("name")[0], 8190) == []
    assert reachable_from_host(stack.containers("redis")[0], 6379) == []
    with HttpNameNode(stack.url, 2 * DEADLINE_S) as dfs:
        dfs.tee("/one", b"content")
        stack.kill("name")
        assert dfs.cat("/one") == b"content"


def test_a_follower_on_redis_relays_joins_and_says_where_to_get_a_token(deploy, with_engine, redis_image, tmp_path):
    """Both namenodes run on this host, each with its own volume, key and published port."""
    overlay = {
        "version": "3.8",
        "services": {"name": {"deploy": {"placement": {"max_replicas_per_node": 2}}}},
        "volumes": {"name": {"name": "dfs-overlay0_name_{{.Task.Slot}}"}},
    }
    (tmp_path / "two.yml").write_text(json.dumps(overlay))
    stack = deploy("host-ports", "redis", tmp_path / "two.yml", REDIS_IMAGE=redis_image, NAME_PORT="0")
    stack.wait_settled()
    create = ["dfs", "token", "create", "--admin", "--quiet"]
    leader, follower = sorted(stack.containers("name"), key=lambda one: one.exec_run(create).exit_code)
    url = f"http://127.0.0.1:{follower.ports['8180/tcp'][0]['HostPort']}/"

    enrol = f"import requests; print(requests.post('http://{{}}:8190{routes.CLUSTER_ENROL}', {_INTRODUCTION!r}))"
    address = follower.attrs["NetworkSettings"]["Networks"][f"{stack.name}_default"]["IPAddress"]
    assert Stranger(url, "e" * 32).enrol().error == "EUNPROVEN"
    assert b"[200]" in stack.containers("data")[0].exec_run(["python", "-c", enrol.replace("{}", address)]).output

    with HttpNameNode(url) as dfs:
        dfs.tee("/one", b"content")
    with pytest.MonkeyPatch.context() as patch:  # as if the leader ran on another host
        listed = docker_login._containers
        patch.setattr(docker_login, "_containers", lambda api: (one for one in listed(api) if one.id != leader.id))
        logins.file_of(url).unlink()
        with HttpNameNode(url) as dfs, pytest.raises(PermissionError, match="only the leading namenode") as refused:
            dfs.ls("/")
    print(refused.value)
    (command,) = re.findall(r"`(docker exec .*?)`", str(refused.value))
    token = documents.run([command], {r"\| head -1": f"-f id={leader.id}"}).strip()
    with HttpNameNode(url, token=token) as dfs:
        assert dfs.cat("/one") == b"content"
