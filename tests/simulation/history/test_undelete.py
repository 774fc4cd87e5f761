"""A tree that was removed slowly comes back whole, and older content never comes back silently."""

from __future__ import annotations

from asyncio import sleep
from unittest.mock import patch
from urllib.parse import quote

import pytest

from dfslib.namenode.api.http.history import listing
from dfslib.namenode.history.snapshots import version_search
from tests.simulation.harness.scenario import scenario

FILES = ["a/1", "a/2", "a/deep/3", "b/4", "5"]


async def remove_slowly(scene, names):
    for name in ("old", "a/old"):
        await scene.write(f"/tree/{name}", b"old")
    for name in FILES:
        await scene.write(f"/tree/{name}", name.encode())
    for name in ("old", "a/old"):
        assert (await scene.call("DELETE", f"/fs/tree/{name}")).status == 204
    await sleep(30)
    for name in names:
        await sleep(45)  # so automatic snapshots see parts of the tree
        assert (await scene.call("DELETE", f"/fs/tree/{name}")).status == 204
    restored = (await scene.call("POST", "/history/tree?op=restore")).json()
    assert (restored["restored"], restored["after"]) == (len(names), None)
    for name in FILES:
        assert await scene.read(f"/tree/{name}") == name.encode()
    listed = (await scene.call("GET", "/history/?op=deleted")).json()["versions"]
    assert [one["path"] for one in listed] == ["/tree/a/old", "/tree/old"]


@scenario(1)
async def test_slow_removal_depth_first(scene):
    await remove_slowly(scene, ["5", "a/1", "a/2", "a/deep/3", "a/deep", "a", "b/4", "b", ""])


@scenario(1)
async def test_slow_removal_of_all_files_before_the_directories(scene):
    await remove_slowly(scene, [*FILES, "a/deep", "a", "b", ""])


@scenario(1)
async def test_undelete_warns_if_the_newest_version_was_evicted(scene):
    scene.datanodes[0].disk.size_bytes = 20 << 20
    await scene.write("/f", b"old")
    await sleep(20)
    await scene.write("/f", bytes(range(256)) * (12 << 12))
    assert (await scene.call("DELETE", "/fs/f")).status == 204
    await sleep(10)
    await scene.write("/large", bytes(range(256)) * (12 << 12))
    for target in ("f", "?op=deleted"):
        [listed] = (await scene.call("GET", f"/history/{target}")).json()["versions"]
        assert await scene.read(listed["attr"]["path"]) == b"old"
    assert listed["may_be_older"]
    assert (await scene.call("POST", "/history/f?op=restore")).json()["may_be_older"]
    assert await scene.read("/f") == b"old"


async def history(scene, target):
    return (await scene.call("GET", f"/history/{target}")).json()


async def link_and_change(scene, remove):
    """Give /d/link the content "new" as a hard link, remove that name, and change the file through its other one."""
    await scene.write("/d/file", b"new")
    await scene.call("DELETE", "/fs/d/link")
    assert (await scene.call("POST", "/fs/d/file?op=link&to=/d/link")).status < 300
    await remove
    assert (await scene.call("POST", "/fs/d/file?op=append", b"er")).status == 200


@scenario(1)
async def test_deleted_hard_link_of_a_changed_file_is_named_as_missing(scene):
    await link_and_change(scene, scene.call("DELETE", "/fs/d/link"))
    listed = await history(scene, "d?op=deleted")
    assert (listed["versions"], listed["missing"]) == ([], ["/d/link"])
    for method, query, status in (("GET", "", 404), ("POST", "?op=restore", 410)):
        answer = await scene.call(method, f"/history/d/link{query}")
        assert answer.status == status
        assert b"changed through another hard link" in answer.body


@scenario(1)
async def test_forced_restore_warns_if_a_replaced_hard_link_has_changed(scene):
    await scene.write("/d/link", b"old")
    await link_and_change(scene, scene.write("/d/link", b"live"))
    assert (await scene.call("POST", "/history/d/link?op=restore&force=true")).json()["may_be_older"]
    assert await scene.read("/d/link") == b"old"


@scenario(1)
async def test_undelete_warns_if_a_full_disk_has_kept_no_version(scene):
    for content, free_bytes in ((b"old", None), (b"new", 100 << 20)):
        scene.namenode.disk.free_bytes = free_bytes
        await sleep(2)
        await scene.write("/f", content)
        await scene.call("DELETE", "/fs/f")
    [finding] = [one for one in (await scene.status()).health.findings if one.code == "history_evicted"]
    assert "No version was kept of 1 delete or overwrite" in str(finding)
    assert (await scene.call("POST", "/history/f?op=restore")).json()["may_be_older"]
    assert await scene.read("/f") == b"old"


async def list_in_pages(scene, target, limit, *, resumes=True):
    """Return the paths with their contents, and the number of requests."""
    found, after, requests = [], "", 0
    while True:
        requests += 1
        page = await history(scene, f"{target}?op=deleted&limit={limit}{after}")
        found += [(one["path"], await scene.read(one["attr"]["path"])) for one in page["versions"]]
        if not page["more"]:
            return found, requests
        is_forgotten = page["versions"] and not resumes
        after = "&after=" + quote(page["after"].partition("//")[0] if is_forgotten else page["after"], safe="")


@pytest.mark.slow
@scenario(1)
async def test_many_former_copies_of_a_directory_are_listed_in_bounded_requests(scene):
    expected = {}
    for number in range(15):
        for name in (f"/p/{number * 7 % 15:02}", "/p/same", f"/p/sub/{number % 4}"):
            await scene.write(name, expected.setdefault(name, b"") + b"x")
            expected[name] += b"x"
            await scene.call("DELETE", f"/fs{name}")
        for name in ("/p/sub", "/p"):
            assert (await scene.call("DELETE", f"/fs{name}")).status == 204
    await scene.write("/p/sub/live", b"")
    wanted = sorted(expected.items())
    assert await list_in_pages(scene, "", 100) == (wanted, 1)
    with patch.object(version_search, "_STEP", 4), patch.object(listing, "_STEPS_MAX", 3):
        for target, limit, resumes in (("", 100, True), ("p", 1, True), ("p", 3, False)):
            found, requests = await list_in_pages(scene, target, limit, resumes=resumes)
            assert found == wanted
            assert requests > 8
