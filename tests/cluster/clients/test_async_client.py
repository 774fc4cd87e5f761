"""`AsyncNameNode` against a real cluster: the same names, results and errors as `HttpNameNode`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from http_client import AsyncNameNode, HttpNameNode
from tests.cluster.harness.real_cluster import Cluster, MakeCluster

Use = Callable[[AsyncNameNode], Awaitable[None]]


def with_client(url: str, use: Use) -> None:
    async def main() -> None:
        async with AsyncNameNode(url) as dfs:
            await use(dfs)

    asyncio.run(main())


def test_files_and_directories(cluster: Cluster, tmp_path: Path) -> None:
    async def use(dfs: AsyncNameNode) -> None:
        await dfs.mkdir("/async/b", parents=True)
        assert await dfs.write_text("/async/a", "one\ntwo\n") == 8
        assert await dfs.read_text("/async/a") == "one\ntwo\n"
        assert [entry.name for entry in await dfs.ls("/async")] == ["a", "b"]
        assert [entry.name async for entry in dfs.scandir("/async")] == ["a", "b"]
        walked = [found async for found in dfs.walk("/async")]
        assert walked == [("/async", ["b"], ["a"]), ("/async/b", [], [])]
        async with dfs.open("/async/a") as file:
            assert [line async for line in file] == ["one\n", "two\n"]
        async with dfs.open("/async/big", "wb") as file:
            await file.write(bytes(3 << 20))
        assert (await dfs.stat("/async/big")).size == 3 << 20
        assert await dfs.cat("/async/big") == bytes(3 << 20)
        with pytest.raises(FileNotFoundError) as caught:
            await dfs.cat("/async/none")
        assert caught.value.filename == "/async/none"
        (tmp_path / "tree").mkdir()
        (tmp_path / "tree" / "x").write_bytes(b"x")
        await dfs.put(tmp_path / "tree", "/async/tree")
        await dfs.get("/async/tree", tmp_path / "back")
        assert (tmp_path / "back" / "x").read_bytes() == b"x"
        await dfs.rm("/async", recursive=True)

    with_client(cluster.url, use)


def test_what_is_written_before_an_exception_does_not_appear(cluster: Cluster) -> None:
    async def use(dfs: AsyncNameNode) -> None:
        with pytest.raises(ZeroDivisionError):
            async with dfs.open("/half", "w") as file:
                await file.write("half")
                raise ZeroDivisionError
        assert not await dfs.exists("/half")

    with_client(cluster.url, use)


def test_many_calls_at_once(cluster: Cluster) -> None:
    async def use(dfs: AsyncNameNode) -> None:
        await dfs.mkdir("/many")
        await asyncio.gather(*(dfs.write_bytes(f"/many/{number}", b"%d" % number) for number in range(300)))
        found = await asyncio.gather(*(dfs.cat(f"/many/{number}") for number in range(300)))
        assert found == [b"%d" % number for number in range(300)]
        await dfs.rm("/many", recursive=True)

    with_client(cluster.url, use)


def test_a_restart_is_bridged_and_a_call_can_be_cancelled(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(1)

    async def use(dfs: AsyncNameNode) -> None:
        await dfs.write_text("/kept", "kept")
        await asyncio.to_thread(cluster.namenode.kill)
        waiting = asyncio.create_task(dfs.read_text("/kept"))
        cancelled = asyncio.create_task(dfs.read_text("/kept"))
        await asyncio.sleep(0)
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        await asyncio.to_thread(cluster.namenode.start)
        assert await waiting == "kept"

    with_client(cluster.url, use)


def test_it_has_all_that_the_other_one_has() -> None:
    async def main() -> None:
        dfs = AsyncNameNode("http://127.0.0.1:1/")
        for name in set(dir(HttpNameNode)) - {"transport_kind"}:
            if not name.startswith("_"):
                assert hasattr(dfs, name), name

    asyncio.run(main())
