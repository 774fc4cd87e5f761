"""fsspec's own tests for its file systems, and the libraries that read and write through them."""

from __future__ import annotations

import contextlib
import errno
import gzip
import multiprocessing
import pickle
import posixpath
import subprocess
import sys
from collections.abc import Callable, Iterator

import fsspec
import pytest
from fsspec.tests import abstract

from dfslib.client.filesystem_spec import DfsFileSystem
from dfslib.client.namenode import HttpNameNode
from dfslib.client.operations import Operations
from dfslib.client.path import DfsPath
from tests.cluster.harness.real_cluster import Cluster
from tests.deadline import DEADLINE_S


@pytest.fixture
def address(cluster: Cluster) -> str:
    return f"dfs://127.0.0.1:{cluster.namenode.port}"


@pytest.fixture
def fs(cluster):
    return DfsFileSystem("127.0.0.1", cluster.namenode.port)


@pytest.fixture
def client(cluster):
    with HttpNameNode(f"127.0.0.1:{cluster.namenode.port}") as client:
        yield client


@pytest.fixture
def top(fs, tmp_path):
    fs.makedirs(f"/{tmp_path.name}")
    yield f"/{tmp_path.name}"
    fs.rm(f"/{tmp_path.name}", recursive=True)


class Fixtures(abstract.AbstractFixtures):  # type: ignore[misc]
    @pytest.fixture
    def fs(self, fs):
        return fs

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
    with pytest.raises(ValueError, match="a different target"):
        fs.mv(["/moved/new/deep/file", "/moved/file"], "/other/")
    assert fs.cat(fs.find("/moved")) == {"/moved/new/deep/file": b"only", "/moved/file": b"other"}


@pytest.mark.parametrize("compression", [None, "gzip", "bz2", "xz", "zip"])
@pytest.mark.parametrize(("mode", "old", "new"), [("b", b"old", b"new"), ("t", "old", "new")])
@pytest.mark.parametrize("by_url", [False, True])
def test_a_block_stores_all_or_nothing(fs, address, top, compression, mode, old, new, by_url):
    def opened(kind):
        return (fsspec.open if by_url else fs.open)(f"{address}{top}/file", kind + mode, compression=compression)

    with opened("w") as kept:
        kept.write(old)
    with contextlib.suppress(KeyError), opened("w") as file:
        file.write(new)
        raise KeyError
    with opened("r") as file:
        assert file.read() == old


def test_a_failed_export_from_pandas_keeps_the_old_file(fs, address, top):
    class Unprintable:
        def __str__(self):
            raise KeyError

    fs.pipe(f"{top}/table.csv", b"old")
    with pytest.raises(KeyError):
        pytest.importorskip("pandas").DataFrame({"a": [1, Unprintable()]}).to_csv(f"{address}{top}/table.csv")
    assert fs.cat(f"{top}/table.csv") == b"old"


def test_files_closed_while_handling_an_exception_are_stored(fs, address, top):
    earlier = fs.open(f"{top}/earlier", "w")
    try:
        raise KeyError
    except KeyError:
        earlier.write("a")
        earlier.close()
        with fsspec.open(f"{address}{top}/report", "w") as file:
            file.write("b")
    assert fs.cat(f"{top}/*") == {f"{top}/earlier": b"a", f"{top}/report": b"b"}


def test_a_dropped_file_is_stored(fs, top):
    with gzip.open(fs.open(f"{top}/wrapped", "wb"), "wb") as file:
        file.write(b"content")
    del file
    fs.open(f"{top}/text", "w").write("content")
    assert gzip.decompress(fs.cat(f"{top}/wrapped")) == fs.cat(f"{top}/text") == b"content"


@pytest.mark.parametrize(("ending", "expected"), [("pass", b"new"), ("raise KeyError", b"old")])
def test_a_file_left_open_is_stored_unless_the_program_crashes(fs, address, top, ending, expected):
    fs.pipe(f"{top}/file", b"old")
    program = f"import fsspec; fs, p = fsspec.url_to_fs('{address}{top}/file'); f = fs.open(p, 'w'); f.write('new')"
    subprocess.run([sys.executable, "-c", f"{program}; {ending}"], check=False, timeout=DEADLINE_S)
    assert fs.cat(f"{top}/file") == expected


@pytest.mark.parametrize("fails", [False, True])
def test_a_transaction_defers_writes(fs, top, fails):
    fs.pipe(f"{top}/c", b"old")
    with contextlib.suppress(KeyError), fs.transaction:
        fs.pipe(f"{top}/a", b"a")
        with fs.open(f"{top}/b", "w", compression="gzip") as file:
            file.write("b")
        with fs.open(f"{top}/c", "r+b") as file:
            file.write(b"c")
        assert fs.cat(f"{top}/*") == {f"{top}/c": b"old"}
        if fails:
            raise KeyError
    assert (len(fs.ls(top)), fs.cat(f"{top}/c")) == ((1, b"old") if fails else (3, b"cld"))


def test_a_name_with_brackets_means_itself(fs, top, tmp_path):
    named, other = f"{top}/scan[1].csv", f"{top}/scan1.csv"
    fs.pipe({named: b"named", other: b"other", f"{top}/run[1]/a.tmp": b"", f"{top}/run1/a.tmp": b""})
    (tmp_path / "scan1.csv").write_bytes(b"other")
    fs.get(named, tmp_path)
    fs.put(tmp_path / "scan[1].csv", f"{top}/put")
    fs.put([tmp_path / "scan[1].csv"], f"{top}/list/")
    fs.copy(named, f"{top}/copied")
    fs.mv(named, f"{top}/moved[1]")
    assert {fs.cat(f"{top}/{name}") for name in ("put", "list/scan[1].csv", "copied", "moved[1]")} == {b"named"}
    with pytest.raises(FileNotFoundError, match="glob"):
        fs.rm(named)
    fs.rm(f"{top}/run[1]/*.tmp")
    assert fs.glob(f"{top}/*/a.tmp") == [f"{top}/run1/a.tmp"]
    assert fs.cat(f"{top}/scan[0-9].csv") == {other: b"other"}


def test_a_move_is_a_rename(fs, client, top):
    fs.pipe(f"{top}/staging/v1/model", b"weights")
    client.symlink("v1", f"{top}/staging/latest")
    before = fs.info(f"{top}/staging")["ino"]
    fs.mv(f"{top}/staging", f"{top}/live", recursive=True)
    assert (fs.info(f"{top}/live")["ino"], fs.info(f"{top}/live/latest")["destination"]) == (before, "v1")


def test_datasets_include_symlinks_and_removals_do_not_enter_them(fs, client, top):
    pyarrow, parquet, dataset = (pytest.importorskip(f"pyarrow{name}") for name in ("", ".parquet", ".dataset"))
    for path, rows in (("archive/a", 1), ("archive/year/b", 10), ("table/c", 100)):
        parquet.write_table(pyarrow.table({"n": range(rows)}), f"{top}/{path}.parquet", filesystem=fs)
    for target, name in (("../archive/a.parquet", "a.parquet"), ("../archive/year", "year"), (".", "cycle")):
        client.symlink(target, f"{top}/table/{name}")
    assert dataset.dataset(f"{top}/table", filesystem=fs).count_rows() == 111
    fs.copy(f"{top}/table", f"{top}/copy", recursive=True)
    assert dataset.dataset(f"{top}/copy", filesystem=fs).count_rows() == 111
    fs.rm(f"{top}/table/**/*.parquet")
    fs.rm(fs.find(f"{top}/table"))
    assert len(fs.find(f"{top}/archive")) == 2


def test_a_failed_listing_is_an_error(fs, top, monkeypatch):
    fs.pipe(f"{top}/tree/closed/file", b"")
    listing = Operations.entries

    def failing(self, path):
        if path.endswith("closed"):
            raise OSError(errno.EIO, "injected")
        return listing(self, path)

    with monkeypatch.context() as patch:
        patch.setattr(Operations, "entries", failing)
        with pytest.raises(OSError, match="injected"):
            fs.copy(f"{top}/tree", f"{top}/copy", recursive=True)
        assert fs.find(top, on_error="omit") == []


@pytest.mark.parametrize("mode", ["rb", "r"])
def test_a_pickled_file_continues_in_the_same_version(fs, client, top, mode):
    for opener in (fs.open, client.open, lambda path, mode: DfsPath(client, path).open(mode)):
        fs.pipe(f"{top}/file", b"one\ntwo\n")
        with opener(f"{top}/file", mode) as file:
            file.readline()
            pickled = pickle.dumps(file)
            with pickle.loads(pickled) as copy:
                assert copy.read() == file.read()
        fs.pipe(f"{top}/file", b"other content")
        with pytest.raises(OSError, match="changed"), pickle.loads(pickled) as copy:
            copy.read()


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # fsspec's block cache leaves its own file open
@pytest.mark.parametrize("cache", ["blockcache", "filecache", "simplecache"])
def test_caches(fs, top, tmp_path, cache):
    cached = fsspec.filesystem(cache, fs=fs, cache_storage=str(tmp_path))
    with cached.open(f"{top}/file", "wb") as file:
        file.write(b"one\ntwo")
    for _ in range(2):
        with cached.open(f"{top}/file") as file:
            assert file.readlines() == [b"one\n", b"two"]
