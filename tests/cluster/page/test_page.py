"""The namenode's page in a real browser, and what it shows to those that run no scripts."""

from __future__ import annotations

import subprocess
import tarfile
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

import pytest
import requests
from selenium import webdriver
from selenium.webdriver.common.by import By

from http_client import HttpNameNode
from tests.cluster.harness.browser import Page, needs_browser
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.real_cluster import Cluster, MakeCluster, wait_until
from tests.deadline import DEADLINE_S


@pytest.fixture
def dfs(cluster: Cluster) -> Iterator[HttpNameNode]:
    with HttpNameNode(cluster.url) as client:
        for entry in client.ls("/"):
            client.rm(entry, recursive=True)
        yield client


@pytest.fixture
def page(driver: webdriver.Chrome, cluster: Cluster, dfs: HttpNameNode) -> Page:
    driver.get("about:blank")
    return Page(driver, cluster.url)


@needs_browser
def test_an_export_is_shown_and_marked_while_its_machine_is_away(page: Page, cluster: Cluster) -> None:
    exporter = Exporter(cluster, "/alice")
    (exporter.root / "photo").touch()
    exporter.start()
    try:
        page.open("")
        page.click("alice")
        page.wait_names(["photo"])
    finally:
        exporter.kill()
    page.open("#cluster")
    page.wait(lambda: "unreachable: /alice" in page.find("#health").text, "the mark")


@needs_browser
def test_a_file_of_a_machine_behind_nat_is_shown(page: Page, cluster: Cluster) -> None:
    exporter = Exporter(cluster, "/bob", "bob", DFS_EXPORT_RELAY="always")
    (exporter.root / "note.txt").write_text("relayed words")
    exporter.start()
    try:
        page.open("#/bob")
        page.click("note.txt")
        page.wait(lambda: "relayed words" in page.find("body").text, "its content")
    finally:
        exporter.kill()


def test_directories_are_plain_html(cluster: Cluster, dfs: HttpNameNode, tmp_path: Path) -> None:
    """wget walks them and fetches the tree."""
    for name in ("index.html", "a b#c?.txt", "sub/deep/1.txt", "javascript:alert(1)", "a\u202etxt.exe"):
        dfs.tee(f"/web/{name}", name.encode(), parents=True)
    options = ("-q", "-r", "-np", "-nH", "--cut-dirs=2", "-R", "index.html*", "-e", "robots=off")
    subprocess.run(["wget", *options, f"{cluster.url}browse/web/"], cwd=tmp_path, check=True, timeout=DEADLINE_S)
    assert (tmp_path / "sub" / "deep" / "1.txt").read_text() == "sub/deep/1.txt"
    assert (tmp_path / "a b#c?.txt").read_text() == "a b#c?.txt"
    browser = {"Accept": "text/html,*/*;q=0.8"}
    shown = requests.get(f"{cluster.url}fs/web", headers=browser, timeout=DEADLINE_S)
    assert shown.url.endswith("/fs/web/")
    assert '<a href="./a%20b%23c%3F.txt">a b#c?.txt</a>' in shown.text
    assert '<a href="./a%E2%80%AEtxt.exe">a\ufffdtxt.exe</a>' in shown.text
    listed = requests.get(f"{cluster.url}fs/web", timeout=DEADLINE_S)
    assert listed.json()["more"] is False
    for answer in (shown, listed):
        assert "Accept" in answer.headers["Vary"].split(", "), "a cache gives nobody the other's"
    assert requests.get(f"{cluster.url}browse/none/", timeout=DEADLINE_S).status_code == 404


def test_a_folder_is_one_archive(cluster: Cluster, dfs: HttpNameNode) -> None:
    contents = {"a/empty": b"", "a/b/small": b"small", "a/b/large": bytes(range(256)) * 4000, "a/caf\udce9": b"odd"}
    for name, data in contents.items():
        dfs.tee(f"/tree/{name}", data, parents=True)
    dfs.symlink("b/small", "/tree/a/link")
    answer = requests.get(f"{cluster.url}fs/tree?archive=tar", timeout=DEADLINE_S)
    assert answer.headers["Content-Disposition"] == "attachment; filename*=UTF-8''tree.tar"
    with tarfile.open(fileobj=BytesIO(answer.content)) as archive:
        found = {one.name: archive.extractfile(one).read() for one in archive if one.isfile()}  # type: ignore[union-attr]
        assert found == {f"tree/{name}": data for name, data in contents.items()}
        assert archive.getmember("tree/a/link").linkname == "b/small"
    assert requests.get(f"{cluster.url}fs/none?archive=tar", timeout=DEADLINE_S).status_code == 404


def test_programs_are_told_where_to_go_on(cluster: Cluster) -> None:
    links = requests.get(cluster.url, timeout=DEADLINE_S).json()["links"]
    for link in links.values():
        assert requests.get(cluster.url + link, timeout=DEADLINE_S).status_code == 200


@needs_browser
def test_calls_are_tried_in_the_browser(page: Page, dfs: HttpNameNode) -> None:
    page.open("docs#/files/put_fs")
    page.press(".try-out__btn:not(.cancel)", until=".execute")
    page.find("[data-param-name=path] input").send_keys("notes/today.txt")
    assert page.driver.find_elements(By.CSS_SELECTOR, "[data-param-name=parents] select")

    dfs.makedirs("/folder")
    dfs.write_text("/folder/file.txt", "read by the example")
    page.open("docs#/server/post_batch")
    page.driver.refresh()  # another part of the same page
    page.press(".try-out__btn:not(.cancel)", until=".execute")
    page.press(".execute", until=".live-responses-table")
    page.wait(lambda: page.find(".live-responses-table tbody .response-col_status").text == "200", "it follows")


@needs_browser
def test_a_page_that_listens_misses_nothing(driver: webdriver.Chrome, make_cluster: MakeCluster) -> None:
    """Also while the namenode is away, and while it waits for its datanode: by EventSource alone."""
    cluster = make_cluster(1)
    dfs = HttpNameNode(cluster.url, timeout_s=DEADLINE_S)
    driver.get(cluster.url)
    driver.execute_script("""
        window.told = [];
        const source = new EventSource("events?path=/live");
        for (const kind of ["position", "created", "deleted", "reset"])
          source.addEventListener(kind, (event) => told.push(`${kind} ${JSON.parse(event.data).path ?? ""}`));
    """)

    def told() -> list[str]:
        found: list[str] = driver.execute_script("return told")
        return found

    wait_until(lambda: told() == ["position "], "it listens")
    dfs.mkdir("/live")
    dfs.mkdir("/live/a")
    wait_until(lambda: len(told()) == 3, "it hears")
    cluster.datanodes[0].kill()
    cluster.namenode.stop()
    cluster.namenode.start()
    wait_until(lambda: cluster.alive() == 0, "it waits for its datanode")
    cluster.datanodes[0].start()
    dfs.mkdir("/live/b")
    cluster.namenode.kill()
    cluster.namenode.start()
    dfs.rmdir("/live/b")
    changes = ["created /live", "created /live/a", "created /live/b", "deleted /live/b"]
    wait_until(lambda: [line for line in told() if line != "position "] == changes, f"{changes}, and not {told()}")
