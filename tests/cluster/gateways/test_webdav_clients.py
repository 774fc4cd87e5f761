"""litmus and rclone against the WebDAV gateway."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests.cluster.gateways.test_webdav_access import admin, dav, gateway
from tests.cluster.harness.webdav_gateway import Dav, contents_of, make_tree
from tests.deadline import DEADLINE_S
from tests.suites import require

__all__ = ["admin", "dav", "gateway"]


def run(folder: Path, *command: str | Path, **variables: str) -> str:
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), **variables}
    done = subprocess.run(command, cwd=folder, env=env, capture_output=True, timeout=3 * DEADLINE_S, check=False)
    output = (done.stdout + done.stderr).decode(errors="replace")
    assert done.returncode == 0, output
    return output


def test_litmus_passes_whole(dav: Dav, tmp_path: Path) -> None:
    require("litmus")
    output = run(tmp_path, "litmus", "--keep-going", f"{dav.url}{dav.top}/", "ann", dav.token)
    assert output.count("0 failed. 100.0%") == 5, output
    assert "WARNING" not in output, output
    assert "SKIPPED" not in output, output


def test_rclone_finds_an_edit_that_keeps_the_size(dav: Dav, tmp_path: Path) -> None:
    require("rclone")
    run(
        tmp_path,
        "rclone",
        "config",
        "create",
        "dfs",
        "webdav",
        f"url={dav.url}{dav.top}",
        "vendor=owncloud",
        "user=ann",
        f"pass={run(tmp_path, 'rclone', 'obscure', dav.token).strip()}",
        "--no-obscure",
    )
    (file := tmp_path / "in/file").parent.mkdir()
    for data, time_s in ((b"old", 1_700_000_000), (b"new", 1_700_000_100)):
        file.write_bytes(data)
        os.utime(file, (time_s, time_s))
        run(tmp_path, "rclone", "sync", "--retries=1", "in", "dfs:a")
        assert dav.get("a/file") == data
    run(tmp_path, "rclone", "copy", "--retries=1", "dfs:a", "dfs:b")
    run(tmp_path, "rclone", "copy", "--retries=1", "dfs:b", "out")
    assert (tmp_path / "out/file").stat().st_mtime == time_s


def test_rclone_copies_a_tree_in_and_out(dav: Dav, tmp_path: Path) -> None:
    require("rclone")
    make_tree(tmp_path / "in")
    password = run(tmp_path, "rclone", "obscure", dav.token).strip()
    remote = {"RCLONE_WEBDAV_URL": dav.url + dav.top, "RCLONE_WEBDAV_USER": "ann", "RCLONE_WEBDAV_PASS": password}
    for source, target in (("in", ":webdav:a"), (":webdav:a", ":webdav:b"), (":webdav:c", "out")):
        if target == "out":
            run(tmp_path, "rclone", "move", ":webdav:b", source, **remote)
        run(tmp_path, "rclone", "copy", "--retries=1", "--create-empty-src-dirs", source, target, **remote)
    assert contents_of(tmp_path / "out") == contents_of(tmp_path / "in")
    assert "Free:" in run(tmp_path, "rclone", "about", ":webdav:", **remote)
    run(tmp_path, "rclone", "purge", ":webdav:a", **remote)
    assert dav.members() == ["c/"]
