"""`dfs login`, `--code` and `dfs up` against real closed namenodes."""

import re
import signal
import subprocess

import pytest

from dfslib.runtime import logins
from tests.cluster.access.test_closed import closed, log_in, start_datanodes, start_for_code, use_join_port, wait_for
from tests.cluster.clients.test_cli import DFS, Up, ask
from tests.cluster.harness.real_cluster import wait_until
from tests.cluster.harness.stranger import Stranger
from tests.deadline import DEADLINE_S

__all__ = ["closed"]


@pytest.fixture(autouse=True)
def _nobody_is_logged_in(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))


def test_from_the_setup_code_to_an_export_and_a_limited_login(closed, tmp_path):
    del closed.namenode.env["DFS_NEW_CLUSTER"]
    url, code = closed.url, start_for_code(closed.namenode)
    start_datanodes(closed)
    assert f"dfs node approve ID --code {code}" in closed.namenode.log.read_text()
    assert b"add --code" in ask(url, "node", "approve", "0" * 8).stderr
    early = ask(url, "--timeout", "1", "login", "--code", code)
    assert (early.returncode, b"pass the code as --code" in early.stderr) == (1, True)
    assert b"does not accept this setup code" in ask(url, "node", "ls", "--code", "0" * 16).stderr
    assert ask(url, "status", "--code", code).stderr == b""
    for node in wait_for(url, code, "waiting"):
        assert ask(url, "node", "approve", node, "--code", code.lower().replace("-", " ")).returncode == 0
    assert ask(url, "login", input=f"{code}\r\n".encode()).returncode == 0
    assert b"used already" in ask(url, "login", "--code", code).stderr
    other_name = url.replace("127.0.0.1", "localhost")
    assert f"DFS_URL={logins.as_typed([url])}".encode() in ask(other_name, "ls").stderr
    assert b"--data-dir" in ask(other_name, "token", "create").stderr

    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "one").write_text("exported")
    export = [*DFS, "export", f"{tmp_path}/photos=/photos", url, "--data-dir", str(tmp_path / "key")]
    with subprocess.Popen(export) as exporter:
        try:
            wait_until(lambda: ask(url, "cat", "/photos/one").stdout == b"exported", "it joins", pause_s=0.5)
        finally:
            exporter.terminate()

    assert ask(url, "login", input=ask(url, "token", "create", "--ro").stdout).returncode == 0
    assert not logins.find(url).is_admin
    assert (ask(url, "ls").returncode, ask(url, "mkdir", "/new").returncode) == (0, 1)


@pytest.mark.parametrize("option", ["--data-dir", "--secret-file"])
def test_the_key_opens_a_waiting_namenode_whose_admin_token_is_lost(closed, tmp_path, option):
    key = [option, closed.namenode.env["DFS_DB_PATH"]]
    if option == "--secret-file":
        key[1] = str(tmp_path / "secret")
        (tmp_path / "secret").write_text("s" * 32)
        for server in closed.servers:
            server.env["DFS_SECRET_FILE"] = key[1]
    use_join_port(closed)
    token = log_in(closed.url, start_for_code(closed.namenode)).json()["token"]
    start_datanodes(closed)
    wait_for(closed.url, token, "alive")
    closed.stop()
    closed.namenode.start()
    wait_until(lambda: b"The namenode is waiting" in ask(closed.url, "status", *key).stdout, "it waits", pause_s=0.5)
    assert option.encode() in ask(closed.url, "namenode", "open", "--force", "--yes").stderr
    assert ask(closed.url, "node", "ls", *key).returncode == 0
    assert ask(closed.url, "namenode", "open", "--force", "--yes", *key).returncode == 0
    assert ask(closed.url, "token", "create", "--admin", *key).returncode == 0


def test_a_secret_closes_the_join_port(closed, tmp_path):
    (tmp_path / "secret").write_text("a secret of this test, and of no other one\n")
    closed.namenode.env["DFS_SECRET_FILE"] = str(tmp_path / "secret")
    inner = use_join_port(closed)
    start_for_code(closed.namenode)
    wait_until(lambda: Stranger(inner, "f" * 32).enrol().error == "EUNPROVEN", "the stranger is refused")


def test_a_public_up_logs_its_user_in_once(tmp_path):
    tokens, port = set(), 0
    for _ in range(2):
        up = Up(tmp_path, "--host", "0.0.0.0", "--public-host", "127.0.0.2", "--datanodes", "1", port=port)
        try:
            port = up.port
            *_, create, login = [up.output.readline().decode() for _ in range(5)]
            assert login.split()[1:4] == ["dfs", "login", f"127.0.0.2:{port}"]
            for host in ("localhost", "127.0.0.1", "127.0.0.2"):
                assert ask(f"{host}:{port}", "ls").returncode == 0
                tokens.add(logins.find(f"http://{host}:{port}/").token)
            printed = subprocess.run([*DFS, *create.split()[2:]], capture_output=True, text=True, timeout=DEADLINE_S)
            assert re.fullmatch(r"dfs_\S+\n", printed.stdout)
            up.process.send_signal(signal.SIGTERM)
            assert up.process.wait(DEADLINE_S) == 0
        finally:
            up.end()
    assert len(tokens) == 1
