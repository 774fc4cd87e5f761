"""fsspec's own tests for its file systems, and the libraries that read and write through them."""

from __future__ import annotations

import multiprocessing
import posixpath
from collections.abc import Callable, Iterator

import fsspec
import pytest
from fsspec.tests import abstract

from dfslib.client.filesystem_spec import DfsFileSystem
from tests.cluster.real_cluster import Cluster
from tests.deadline import DEADLINE_S


@pytest.fixture
def address(cluster: Cluster) -> str:
    return f"dfs://127.0.0.1:{cluster.namenode.port}"


class Fixtures(abstract.AbstractFixtures):  # type: ignore[misc]
    @pytest.fixture
    def fs(self, cluster: Cluster) -> DfsFileSystem:
        return DfsFileSystem("127.0.0.1", cluster.namenode.port)

    @pytest.fixture
    def fs_path(self, fs: DfsFileSystem) -> Iterator[str]:
        fs.makedirs("/abstract", exist_ok=True)
        yield "/abstract"
        fs.rm("/abstract", recursive=True)

    @pytest.fixture
    def fs_join(self) -> Callable[..., str]:
        return posixpath.join


class TestCopy(abstract.AbstractCopyTests, Fixtures):  # type: ignore[misc]
    pass


class TestGet(abstract.AbstractGetTests, Fixtures):  # type: ignore[misc]
    pass


class TestPut(abstract.AbstractPutTests, Fixtures):  # type: ignore[misc]
    pass


class TestOpen(abstract.AbstractOpenTests, Fixtures):  # type: ignore[misc]
    pass


class TestPipe(abstract.AbstractPipeTests, Fixtures):  # type: ignore[misc]
    pass


def test_pandas_pyarrow_and_dask(address: str) -> None:
    dask, dataframe, pandas, dataset = (
        pytest.importorskip(name) for name in ("dask", "dask.dataframe", "pandas", "pyarrow.dataset")
    )
    wanted = pandas.DataFrame({"number": range(1000), "text": [f"line {number}" for number in range(1000)]})
    for part in range(4):
        wanted[part * 250 : part * 250 + 250].to_csv(f"{address}/data/{part}.csv", index=False)
    wanted.to_parquet(f"{address}/data/all.parquet")
    assert pandas.read_parquet(f"{address}/data/all.parquet").equals(wanted)
    system, path = fsspec.url_to_fs(f"{address}/data/all.parquet")
    assert dataset.dataset(path, filesystem=system).count_rows() == 1000
    with dask.config.set(scheduler="processes", num_workers=2):
        found = dataframe.read_csv(f"{address}/data/*.csv").compute()
    assert sorted(found["number"]) == list(range(1000))


def test_a_block_ends_with_its_line(address: str) -> None:
    system, path = fsspec.url_to_fs(f"{address}/lines.txt")
    system.pipe_file(path, b"one\ntwo\nthree\n")
    assert system.read_block(path, 1, 4, b"\n") == b"two\n"
    assert system.read_block(path, 5, None) == b"wo\nthree\n"


def test_another_process_has_what_it_is_given(address: str) -> None:
    system, path = fsspec.url_to_fs(f"{address}/caf\u00e9 #1.txt")
    system.pipe_file(path, b"content")
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.apply_async(system.cat_file, [path]).get(DEADLINE_S) == b"content"


def test_a_move_removes_nothing_that_has_no_copy(cluster: Cluster) -> None:
    fs = DfsFileSystem("127.0.0.1", cluster.namenode.port)
    fs.pipe("/moved/deep/file", b"only")
    with pytest.raises(OSError, match="into or onto itself"):
        fs.mv("/moved", "/moved/old", recursive=True)
    with pytest.raises(ValueError, match="maxdepth"):
        fs.mv("/moved", "/other", recursive=True, maxdepth=1)
    fs.mv("/moved/*", "/moved/old/", recursive=True)
    assert list(fs.cat(fs.find("/moved/old")).values()) == [b"only"]
    fs.mv(["/moved/old"], ["/moved/new"], recursive=True)
    fs.pipe("/moved/file", b"other")
    with pytest.raises(ValueError, match="place of its own"):
        fs.mv(["/moved/new/file", "/moved/file"], "/other/")
    assert fs.cat(fs.find("/moved")) == {"/moved/new/file": b"only", "/moved/file": b"other"}
