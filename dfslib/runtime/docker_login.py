"""Gets an admin token from a namenode that runs in this machine's Docker engine.

Access to the engine's socket already gives access to the namenode's key, so this grants nothing new. The danger is in
sending the token to another server. So a token is created only if every URL passes all of these checks:

- The engine is reached by a local socket and runs on this host.
- The host in the URL is an IP address, `localhost`, this machine's name or the stack's DATA_HOST. The owner of any
  other name could point it here during the check and elsewhere afterwards.
- Every address of that host belongs to this machine.
- At each of those addresses the engine publishes the port for a namenode of one stack, or nothing listens.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import urlsplit

from dfslib.errors import Unavailable
from dfslib.runtime.logins import token_name
from dfslib.security.tokens import read_token
from dfslib.server_urls import DEFAULT_PORT, full_url, place_of

if TYPE_CHECKING:
    from docker import APIClient

LIMIT_S: Final = 30.0
"""The timeout of the whole lookup. A newly deployed namenode needs a few seconds to open its store."""
_CREATE: Final = ("dfs", "token", "create", "--admin", "--quiet", "--timeout", "20", "--name")
_NAMENODE_CLASSES: Final = ("name_node.NameNode", "dfslib.namenode.node.NameNode")
STACK_LABELS: Final = ("com.docker.stack.namespace", "com.docker.compose.project")
_PROBE_S: Final = 1.0

_Address = IPv4Address | IPv6Address


class _Container(NamedTuple):
    """A running container. `stack` is the label of its stack or Compose project, or else its own id."""

    id: str
    stack: tuple[str, str]
    service: str
    variables: Mapping[str, str]
    ports: Mapping[str, Any]


class _Published(NamedTuple):
    """A published port of a namenode. `address` is None for the routing mesh, which takes all addresses."""

    address: _Address | None
    port: int

    def covers(self, address: _Address, port: int) -> bool:
        if self.address is None or self.address == address:
            return port == self.port
        return port == self.port and self.address.is_unspecified and self.address.version == address.version


def token_from_engine(urls: Sequence[str], limit_s: float = LIMIT_S) -> str:
    """Return a new admin token for the cluster at `urls`, or "" if the local engine does not run it.

    Raises Unavailable if the engine fails or takes longer than `limit_s`.
    """
    endpoint = os.environ.get("DOCKER_HOST") or "unix:///var/run/docker.sock"
    path = Path(endpoint.removeprefix("unix://"))
    if not endpoint.startswith("unix://") or not os.access(path, os.R_OK | os.W_OK):
        return ""
    result: Future[str] = Future()

    def look() -> None:
        try:
            result.set_result(_look(endpoint, urls, limit_s))
        except Exception as error:  # noqa: BLE001 - raised in the caller's thread
            result.set_exception(error)

    # A daemon thread, because neither name resolution nor the output of an exec has a timeout.
    threading.Thread(target=look, name="docker login", daemon=True).start()
    try:
        return result.result(limit_s)
    except TimeoutError:
        raise Unavailable(f"the Docker engine did not answer within {limit_s:g} s") from None


def _look(endpoint: str, urls: Sequence[str], limit_s: float) -> str:
    addresses = {url: _local_addresses(url) for url in urls}
    if not all(addresses.values()):
        return ""
    import docker.errors  # takes a tenth of a second, and few calls get this far

    try:
        with docker.APIClient(endpoint, version="auto", timeout=limit_s) as engine:  # type: ignore[arg-type]
            if engine.info().get("Name") != socket.gethostname():  # a forwarded socket, or we are in a container
                return ""
            containers = list(_containers(engine))
            for namenode in containers:
                if _namenode_port(namenode.variables) is None:
                    continue
                stack = [one for one in containers if one.stack == namenode.stack]
                published = [*_host_ports(stack), *_mesh_ports(engine, namenode)]
                names = _trusted_names(stack)
                if all(_leads_to(url, addresses[url], names, published) for url in urls):
                    return _create_token(engine, [one for one in stack if _namenode_port(one.variables)])
    except (docker.errors.DockerException, OSError) as error:
        raise Unavailable(f"the Docker engine failed: {error}") from error
    return ""


def _local_addresses(url: str) -> set[_Address]:
    """Return the addresses of the URL's host, or none unless all of them belong to this machine."""
    try:
        found = socket.getaddrinfo(*place_of(url), type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return set()
    addresses = set()
    for family, kind, _, _, target in found:
        address = ip_address(target[0])
        if not address.is_loopback:
            try:
                with socket.socket(family, kind) as probe:
                    probe.connect(target)  # sends nothing; the source of a route to a local address is that address
                    if ip_address(probe.getsockname()[0]) != address:
                        return set()
            except OSError:
                return set()
        addresses.add(address)
    return addresses


def _containers(engine: APIClient) -> Iterator[_Container]:
    from docker.errors import NotFound

    for listed in engine.containers():
        try:
            found = engine.inspect_container(listed["Id"])
        except NotFound:  # it has ended since
            continue
        labels = found["Config"].get("Labels") or {}
        stack = next(((name, labels[name]) for name in STACK_LABELS if name in labels), ("", found["Id"]))
        ports = found["NetworkSettings"].get("Ports") or {}
        service = labels.get("com.docker.swarm.service.name", "")
        yield _Container(found["Id"], stack, service, _variables(found["Config"]), ports)


def _variables(spec: Mapping[str, Any]) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in spec.get("Env") or ())}


def _namenode_port(variables: Mapping[str, str]) -> str | None:
    """Return a container's internal namenode port from its environment, or None if it does not run a namenode."""
    if variables.get("DFS_NODE_CLASS") not in _NAMENODE_CLASSES:
        return None
    return variables.get("DFS_PORT") or str(DEFAULT_PORT)


def _host_ports(stack: Sequence[_Container]) -> Iterator[_Published]:
    for container in stack:
        for binding in container.ports.get(f"{_namenode_port(container.variables)}/tcp") or ():
            yield _Published(ip_address(binding["HostIp"] or "0.0.0.0"), int(binding["HostPort"]))


def _mesh_ports(engine: APIClient, namenode: _Container) -> Iterator[_Published]:
    """Yield the mesh ports of all namenodes of the stack, including those that run on other hosts."""
    label, name = namenode.stack
    if label != STACK_LABELS[0] or not engine.info()["Swarm"].get("ControlAvailable"):
        return
    for service in engine.services(filters={"label": f"{label}={name}"}):  # type: ignore[no-untyped-call]
        inside = _namenode_port(_variables(service["Spec"]["TaskTemplate"].get("ContainerSpec", {})))
        for port in service.get("Endpoint", {}).get("Ports") or ():
            if (port["PublishMode"], port["Protocol"], str(port["TargetPort"])) == ("ingress", "tcp", inside):
                yield _Published(None, port["PublishedPort"])


def _trusted_names(stack: Sequence[_Container]) -> set[str | None]:
    public = (one.variables.get("DFS_PUBLIC_URL", "") for one in stack)
    return {"localhost", socket.gethostname().lower(), *(urlsplit(full_url(url)).hostname for url in public if url)}


def _leads_to(url: str, addresses: set[_Address], names: set[str | None], published: Sequence[_Published]) -> bool:
    """Return whether a connection to `url` is certain to reach one of the namenode ports that Docker publishes."""
    host, port = place_of(url)
    assert port is not None
    if urlsplit(url).path.strip("/") or (host not in names and host not in {str(one) for one in addresses}):
        return False
    others = [address for address in addresses if not any(one.covers(address, port) for one in published)]
    return len(others) < len(addresses) and not any(_listens(address, port) for address in others)


def _listens(address: _Address, port: int) -> bool:
    try:
        socket.create_connection((str(address), port), _PROBE_S).close()
    except OSError as error:
        return isinstance(error, TimeoutError)
    return True


def _create_token(engine: APIClient, namenodes: Sequence[_Container]) -> str:
    """Run `dfs token create` in each namenode container until one returns an admin token. Raises Unavailable.

    All are tried because, with the log in a database and no cluster secret, only the leader can create a token.
    """
    for namenode in namenodes:
        run = engine.exec_create(namenode.id, [*_CREATE, token_name()])["Id"]
        out, err = ((part or b"").decode(errors="replace").strip() for part in engine.exec_start(run, demux=True))
        if read_token(out) is not None:
            return out
    if namenode.service and namenode.variables.get("DFS_LOG_URL") and not namenode.variables.get("DFS_SECRET_FILE"):
        reason = err.partition("\n")[0][:300]
        raise Unavailable(
            "only the leading namenode can create a token: on its host, run "
            f"`docker exec $(docker ps -q -f name={namenode.service} | head -1) dfs token create --admin`; "
            f"`docker service ps {namenode.service}` lists the hosts to try. The namenode here reported: {reason}"
        )
    raise Unavailable(f"`dfs token create` failed in the container {namenode.id[:12]}: {err[-300:] or 'no token'}")
