"""The files view of the web page, in a real browser."""

from __future__ import annotations

import base64
import hashlib
import random
import tarfile
from typing import Final

import msgspec
import pytest
import requests
from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys

from dfslib.model import FileType
from dfslib.wire import trees
from http_client import HttpNameNode
from tests.cluster.access.test_tokens import make_token
from tests.cluster.harness.browser import Page, needs_browser
from tests.cluster.harness.exporter import Exporter
from tests.cluster.harness.gate import Gate
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import wait_until
from tests.deadline import DEADLINE_S

pytestmark = needs_browser

LARGE: Final = random.Random(1).randbytes(9 << 20)
"""Needs more than one part."""
DOT: Final = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNk+M9QDwADhgGAWjR9awAAAABJRU5ErkJggg=="
)


@pytest.fixture
def dfs(cluster):
    with HttpNameNode(cluster.url) as client:
        for entry in client.ls("/"):
            client.rm(entry, recursive=True)
        yield client


@pytest.fixture
def page(driver, cluster, dfs):
    """A blank tab. The test fails if a script throws an uncaught error."""
    driver.get("about:blank")
    driver.get_log("browser")
    yield Page(driver, cluster.url)
    assert [line["message"] for line in driver.get_log("browser") if "Uncaught" in line["message"]] == []


@pytest.fixture
def phone(page):
    metrics = {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": True}
    page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
    yield page
    page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def write(dfs, *paths):
    """Create files that contain their own path."""
    for path in paths:
        dfs.tee(path, path.encode(errors="surrogateescape"), parents=True)


def local(folder, **contents):
    for name, content in contents.items():
        (folder / f"{name}.txt").write_bytes(content)
    return [folder / f"{name}.txt" for name in contents]


def listed(dfs, path="/"):
    return [entry.name for entry in dfs.ls(path)]


def selected(page):
    return page.texts(".row[aria-selected=true] a")


def center(element):
    box = element.rect
    return {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}


def drop(page, selector, *paths):
    """Drag real files onto an element."""
    data = {"items": [], "files": [str(path) for path in paths], "dragOperationsMask": 1}
    for kind in ("dragEnter", "dragOver", "drop"):
        event = {"type": kind, "data": data, **center(page.find(selector))}
        page.driver.execute_cdp_cmd("Input.dispatchDragEvent", event)


def choose(page, choice):
    page.wait(lambda: page.has("#conflict[open]"), "the page asks about the conflict")
    page.find(f"#conflict-{choice}").click()


def test_folders_are_walked_filtered_and_sorted(page: Page, dfs: HttpNameNode) -> None:
    dfs.mkdir("/photos/2026", parents=True)
    for number in range(300):
        dfs.write_bytes(f"/photos/{number}.txt", b"x" * number)
    page.open("")
    page.click("photos")
    page.wait(lambda: page.names()[:3] == ["2026", "0.txt", "1.txt"], "folders first, then by number")
    assert len(page.names()) < 100, "only visible rows are drawn"
    page.find("#rows").send_keys(Keys.END)
    page.wait(lambda: page.names()[-1] == "299.txt", "the last one")
    page.find("#filter").send_keys("29")
    page.wait_names(["29.txt", "129.txt", "229.txt", *(f"{number}.txt" for number in range(290, 300))])
    page.find("[data-by=size]").click()
    page.wait(lambda: page.names()[:2] == ["299.txt", "298.txt"], "the largest first")
    for column in ("size", "time"):
        header, cell = (page.find(place).rect for place in (f"[data-by={column}]", f".row .{column}"))
        assert (header["x"], header["width"]) == pytest.approx((cell["x"], cell["width"]), abs=1)
    page.find("#crumbs a").click()
    page.wait_names(["photos"])


@pytest.mark.smoke
def test_files_are_uploaded_renamed_and_deleted(page, dfs, tmp_path):
    page.open("")
    page.wait_text("#empty", "This folder is empty")
    page.find("#new-folder").click()
    page.answer(" new folder ")
    page.click("new folder")
    page.wait_text("#crumbs", "new folder")
    page.upload(*local(tmp_path, **{"a b#c?": b"one", "two": b"two"}))
    page.wait_names(["a b#c?.txt", "two.txt"])
    assert dfs.read_text("/new folder/a b#c?.txt") == "one"
    page.wait_text("#transfers-title", "2 of 2 items uploaded")
    page.find("#transfers-close").click()

    page.click("two.txt")
    page.wait_text("[data-fact=Replicas]", "of each block")
    page.find("#checksum").click()
    page.wait_text('[data-fact="SHA-256"]', hashlib.sha256(b"two").hexdigest())
    page.find("#rename").click()
    page.answer("2 + 2")
    page.wait_names(["2 + 2", "a b#c?.txt"])
    assert dfs.read_text("/new folder/2 + 2") == "two"

    page.type(Keys.HOME, Keys.DELETE)
    page.confirm()
    page.wait_names(["a b#c?.txt"])
    assert listed(dfs, "/new folder") == ["a b#c?.txt"]


@pytest.mark.parametrize(
    ("choice", "expected"),
    [
        ("skip", {"a.txt": "/a.txt", "b.txt": "/b.txt"}),
        ("replace", {"a.txt": "new a", "b.txt": "new b"}),
        ("both", {"a.txt": "/a.txt", "b.txt": "/b.txt", "a (2).txt": "new a", "b (1).txt": "new b"}),
    ],
)
def test_one_choice_settles_all_conflicts(page, dfs, tmp_path, choice, expected):
    write(dfs, "/a.txt", "/a (1).txt", "/b.txt")
    page.open("")
    page.upload(*local(tmp_path, a=b"new a", b=b"new b", c=b"new c"))
    page.wait_text("#conflict", "already exists")
    page.find("#conflict-all").click()
    choose(page, choice)
    page.wait_text("#transfers-title", "1 of 3 items uploaded, 2 skipped" if choice == "skip" else "3 of 3")
    found = {name: dfs.read_text(f"/{name}") for name in listed(dfs)}
    assert found == {"a (1).txt": "/a (1).txt", "c.txt": "new c", **expected}


@pytest.mark.parametrize("content", [b"small", LARGE], ids=["put", "parts"])
def test_an_upload_never_overwrites_a_version_that_the_user_did_not_see(page, dfs, tmp_path, content):
    last_request = "^PUT|op=commit"
    page.open("")
    page.hold(last_request)
    page.upload(*local(tmp_path, a=content))
    page.wait_held()
    dfs.write_text("/a.txt", "first")
    page.release()
    page.wait_text("#conflict", "5 B")
    page.hold(last_request)
    choose(page, "replace")
    page.wait_held()
    dfs.write_text("/a.txt", "second")
    page.release()
    page.wait_text("#conflict", "6 B")
    choose(page, "both")
    page.wait_text("#transfers-title", "1 of 1")
    assert (dfs.read_text("/a.txt"), dfs.read_bytes("/a (1).txt")) == ("second", content)


def test_an_upload_shows_its_progress_and_is_cancelled(page, dfs, tmp_path):
    page.open("")
    page.hold("op=part.*offset=[1-9]")
    page.upload(*local(tmp_path, large=LARGE))
    page.wait_held()
    page.wait_text("#active", "large.txt\n4.0 MiB of 9.0 MiB")
    assert "/s" in page.find("#transfers-bytes").text
    page.find("#transfers-cancel").click()
    page.release()
    page.wait_text("#transfers-title", "0 of 1 item uploaded, 1 cancelled")
    assert listed(dfs) == []
    sent = "return performance.getEntriesByType('resource').find(({ name }) => name.includes('op=part')).name"
    part_url = page.driver.execute_script(sent)
    wait_until(lambda: requests.post(part_url, b"x", timeout=DEADLINE_S).status_code == 410, "the upload is dropped")


def test_a_large_file_is_uploaded_into_an_export(page, cluster, tmp_path):
    exporter = Exporter(cluster, "/alice:rw")
    exporter.start()
    try:
        page.open("#/alice")
        page.upload(*local(tmp_path, large=LARGE))
        page.wait_names(["large.txt"])
        assert (exporter.root / "large.txt").read_bytes() == LARGE
    finally:
        exporter.kill()


def test_a_folder_dropped_on_the_header_keeps_its_empty_subfolders(page, dfs, tmp_path):
    for name in ("empty", "sub"):
        (tmp_path / "dropped" / name).mkdir(parents=True)
    local(tmp_path / "dropped/sub", one=b"one")
    page.open("")
    page.wait_text("#count", "0 items")
    drop(page, "header", tmp_path / "dropped")
    page.wait_text("#transfers-title", "2 of 2")
    assert listed(dfs, "/dropped") == ["empty", "sub"]
    assert dfs.read_text("/dropped/sub/one.txt") == "one"


def test_rows_of_the_previous_folder_are_gone_before_the_next_listing_arrives(page, dfs):
    write(dfs, "/same", "/slow/same", "/slow/other")
    page.open("")
    page.row("slow")
    page.hold("GET fs/slow/")
    page.click("slow")
    page.wait_held()
    assert page.names() == []
    assert "Loading" in page.find("#empty").text
    page.type(Keys.DELETE)
    assert not page.has("#question")
    page.driver.back()
    page.wait_names(["slow", "same"])
    page.release()
    write(dfs, "/later")
    page.wait_names(["slow", "later", "same"])


def test_a_double_click_opens_one_level(page, dfs):
    write(dfs, "/a/b/c")
    page.open("")
    point = center(page.row("a"))
    for count in (1, 2):
        for kind in ("mousePressed", "mouseReleased"):
            event = {"type": kind, "button": "left", "clickCount": count, **point}
            page.driver.execute_cdp_cmd("Input.dispatchMouseEvent", event)
        page.wait_names(["b"])
    assert page.driver.current_url.endswith("#/a")


def test_holding_enter_does_not_confirm_a_delete(page, dfs):
    write(dfs, "/keep")
    page.open("")
    page.click("keep")
    page.driver.execute_script("arguments[0].focus()", page.find("#delete"))
    for repeat in (False, True, True):
        key = {"type": "keyDown", "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13, "autoRepeat": repeat}
        page.driver.execute_cdp_cmd("Input.dispatchKeyEvent", key)
    assert page.driver.switch_to.active_element == page.find("#question-no")
    assert listed(dfs) == ["keep"]


def test_a_slow_delete_offers_stop_instead_of_cancel(page, dfs):
    write(dfs, "/a", "/b", "/c")
    page.open("")
    page.select("a", "b")
    page.hold("^DELETE")
    page.find("#delete-selected").click()
    page.find("#question-yes").click()
    page.wait_held()
    page.type(Keys.ESCAPE, Keys.ESCAPE)
    assert page.find("#question-no").text == "Stop"
    page.find("#question-no").click()
    page.release()
    page.wait_text("#message", "Deleted 1 of 2 items.")
    page.wait_names(["b", "c"])

    page.hold("^DELETE")
    page.type(Keys.DELETE)
    page.find("#question-yes").click()
    assert not page.find("#question-no").is_enabled(), "the request cannot be taken back"
    page.release()
    page.wait_names(["c"])


def test_several_entries_are_selected_and_deleted(page, dfs):
    write(dfs, "/a/below", "/b", "/c", "/d", "/e")
    page.open("")
    page.select("a")
    for key, name in ((Keys.SHIFT, "c"), (Keys.CONTROL, "e"), (Keys.CONTROL, "b")):
        ActionChains(page.driver).key_down(key).click(page.row(name)).key_up(key).perform()
    assert selected(page) == ["a", "c", "e"]
    page.type(Keys.DELETE)
    assert page.texts("#question li") == ["a", "c", "e"]
    page.confirm()
    page.wait_names(["b", "d"])
    assert page.driver.switch_to.active_element == page.find("#rows")
    page.type("/")
    page.type("d", Keys.ENTER)
    page.type(Keys.CONTROL, "a")
    page.find("#delete-selected").click()
    page.confirm()
    assert listed(dfs) == ["b"], "Ctrl+A selects only the matches"


def test_several_entries_are_downloaded(page, dfs, tmp_path):
    write(dfs, "/folder/below", "/page.html", "/other")
    dfs.write_bytes("/large", LARGE)
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    page.open("")
    page.select("folder", "large", "page.html")
    page.find("#download-selected").click()
    wanted = {"folder.tar", "large", "page.html"}
    wait_until(lambda: {file.name for file in tmp_path.iterdir()} == wanted, "all three are saved")
    assert (tmp_path / "large").read_bytes() == LARGE
    with tarfile.open(tmp_path / "folder.tar") as archive:
        assert "folder/below" in archive.getnames()
    page.click("other")
    page.find("#download").click()
    wait_until((tmp_path / "other").exists, "a single file is saved")


def test_entries_move_only_into_an_existing_folder(page, dfs):
    write(dfs, "/a", "/b", "/c", "/target/b")
    page.open("")
    page.select("a", "b")
    page.find("#move-selected").click()
    for text, reason in (("Archive/", "/Archive does not exist"), ("/c", "not a folder"), ("/", "other than")):
        page.submit(text)
        page.wait_text("#question-error", reason)
    page.submit("target/")
    choose(page, "both")
    page.wait_names(["target", "c"])
    assert [dfs.read_text(f"/target/{name}") for name in ("a", "b", "b (1)")] == ["/a", "/target/b", "/b"]


def test_names_that_are_not_text_keep_their_bytes(page, dfs):
    write(dfs, "/caf\udce9\n.txt", "/d\udcfc/x")
    page.open("")
    page.select("caf\ufffd\u240a.txt")
    page.type(Keys.F2)
    page.confirm()
    assert listed(dfs) == ["caf\udce9\n.txt", "d\udcfc"]
    page.type(Keys.F2)
    page.type(Keys.HOME, "2 ")
    page.confirm()
    page.select("2 caf\ufffd\u240a.txt")
    page.type("m")
    page.wait_text("#picker", "d\ufffd")
    page.find("#picker button").click()
    page.confirm()
    assert listed(dfs, "/d\udcfc") == ["2 caf\udce9\n.txt", "x"]


def test_a_name_cannot_disguise_its_extension(page, dfs):
    write(dfs, "/a\u202etxt.exe")
    page.open("")
    page.select("a\ufffdtxt.exe")
    page.type(Keys.F2)
    page.type(Keys.HOME, "2")
    page.confirm()
    assert listed(dfs) == ["2a\u202etxt.exe"]


def test_a_long_name_reads_from_right_to_left(page, dfs):
    name = "\u05d0" + "\u05d1" * 40 + "\u05d2"
    write(dfs, f"/{name}")
    page.open("")
    script = """const texts = document.createTreeWalker(arguments[0], NodeFilter.SHOW_TEXT), lefts = [];
        for (let text; (text = texts.nextNode()); ) for (let index = 0; index < text.length; index++) {
            const range = new Range();
            range.setStart(text, index);
            range.setEnd(text, index + 1);
            lefts.push(range.getBoundingClientRect().left);
        }
        return lefts"""
    lefts = page.driver.execute_script(script, page.row(name))
    assert len(lefts) == len(name)
    assert lefts == sorted(lefts, reverse=True)


def test_a_symbolic_link_opens_its_target_and_is_deleted_alone(page, cluster, dfs):
    write(dfs, "/folder/file")
    for name, target in (("to-folder", "folder"), ("to-file", "folder/file"), ("broken", "nothing")):
        assert call(cluster.url, "POST", f"/fs/{name}?op=symlink&to={target}").status == 201
    page.open("")
    for name, text in (("to-file", "/folder/file"), ("broken", "target does not exist")):
        page.click(name)
        page.wait_text("#preview", text)
        page.type(Keys.ESCAPE)
    page.click("to-folder")
    page.wait_names(["file"])
    page.driver.back()
    page.select("to-folder", "to-file", "broken")
    page.type(Keys.DELETE)
    page.confirm()
    assert (listed(dfs), listed(dfs, "/folder")) == (["folder"], ["file"])


def test_a_bad_name_is_explained_and_changes_nothing(page, dfs):
    write(dfs, "/one", "/two")
    page.open("")
    page.click("one")
    page.find("#rename").click()
    for text, reason in (("two", "already exists"), ("Archive/", "slash"), ("..", "reserved"), (" ", "Enter a name")):
        page.submit(text)
        page.wait_text("#question-error", reason)
    assert [dfs.read_text(f"/{name}") for name in listed(dfs)] == ["/one", "/two"]


def test_names_are_text(page, cluster, dfs):
    """Nothing in a name runs, and each name leads to its own file."""
    names = {
        "<img src=x onerror=alert(1)>": "%3Cimg%20src=x%20onerror=alert(1)%3E",
        "a b#c?.txt": "a%20b%23c%3F.txt",
        "100%.txt": "100%25.txt",
        "caf\ufffd(1).txt": "caf%E9(1).txt",
    }
    page.open("")
    page.wait_text("#count", "0 items")
    for encoded in names.values():
        assert call(cluster.url, "PUT", f"/fs/{encoded}", encoded.encode()).status == 201
    for name, encoded in names.items():
        page.click(name)
        page.wait_text("#preview", encoded)
        page.find("#details [value=close]").click()
    page.find("#select-all").click()
    page.type(Keys.DELETE)
    page.confirm()
    page.wait_names([])
    assert listed(dfs) == []


def test_a_large_folder_keeps_its_place(page, cluster, dfs):
    dfs.mkdir("/large")
    for first in range(0, 20_000, 500):
        names = (f"f{number}".encode() for number in range(first, first + 500))
        batch = trees.Batch([trees.Change(trees.Action.WRITE, name, FileType.FILE, trees.Metadata()) for name in names])
        assert call(cluster.url, "POST", "/tree/large", msgspec.msgpack.encode(batch)).status == 204
    write(dfs, "/small")

    def first_visible():
        return page.names()[5]  # five spare rows are drawn above it

    page.open("#/large")
    page.wait_text("#count", "20,000 items")
    page.driver.execute_script("rows.scrollTop = 15000 * document.querySelector('.row').offsetHeight")
    page.select("f15003")
    page.type(Keys.DELETE)
    page.confirm()
    page.wait_text("#count", "19,999 items")
    assert (first_visible(), page.texts(".cursor a")) == ("f15000", ["f15004"])
    write(dfs, "/large/a")
    page.wait_text("#count", "20,000 items")
    assert first_visible() == "f15000"

    page.find("#filter").send_keys("f1")
    page.find("[data-by=name]").click()
    page.wait(lambda: page.names()[0] == "f19999", "the order is reversed")
    page.driver.execute_script("rows.scrollTop = 1000 * document.querySelector('.row').offsetHeight")
    page.row("f18999")
    page.driver.refresh()
    page.wait_text("#count", "11,110 of 20,000")
    assert first_visible() == "f18999"
    assert page.driver.execute_script("return JSON.stringify([history.state, sessionStorage])").count('f1"') == 0
    page.find("#crumbs a").click()
    page.wait_names(["large", "small"])
    assert page.find("#filter").get_property("value") == ""
    page.driver.back()
    page.wait_text("#count", "11,110 of 20,000")
    assert first_visible() == "f18999"


def test_the_list_follows_other_clients_and_survives_a_network_drop(page, cluster, dfs, tmp_path):
    write(dfs, "/live/a")
    with Gate(cluster.url) as gate:
        page.url = gate.url
        page.open("#/live")
        page.wait_names(["a"])
        dfs.rename("/live/a", "/live/b")
        page.wait_names(["b"])
        gate.shut()
        page.wait_text("#stale", "may be out of date")
        assert page.names() == ["b"]
        write(dfs, "/live/c")
        gate.open()
        page.wait_names(["b", "c"])
        assert not page.find("#stale").is_displayed()

        page.hold("op=part.*offset=[1-9]")
        page.upload(*local(tmp_path, large=LARGE))
        page.wait_held()
        gate.shut()
        page.release()
        page.wait_text("#stale", "may be out of date")
        gate.open()
        page.wait_names(["b", "c", "large.txt"])
        assert dfs.read_bytes("/live/large.txt") == LARGE
        dfs.rename("/live", "/gone")
        page.wait_text("#empty", "does not exist")


def test_a_slow_checksum_stays_out_of_the_next_dialog(page, dfs):
    write(dfs, "/a", "/b")
    page.open("")
    page.click("a")
    page.hold("GET fs/a$")
    page.find("#checksum").click()
    page.wait_held()
    page.type(Keys.ESCAPE)
    page.click("b")
    page.release()
    page.wait_text("#preview", "/b")
    assert not page.has('[data-fact="SHA-256"]')


def test_a_preview_is_shown_or_explained(page, dfs):
    contents = {"notes": b"<b>text</b>", "numbers": bytes(range(256)), "broken.png": b"text", "empty": b""}
    for name, content in {**contents, "dot.png": DOT}.items():
        dfs.write_bytes(f"/{name}", content)
    page.open("")
    for name, text in zip(contents, ("<b>text</b>", "No preview", "No preview", "is empty"), strict=True):
        page.click(name)
        page.wait_text("#preview", text)
        page.type(Keys.ESCAPE)
    page.click("dot.png")
    page.wait(lambda: page.find("#preview img").get_property("naturalWidth") == 1, "the picture is shown")


def test_the_filter_ignores_case_and_accents(page, dfs):
    write(dfs, "/Cafe\u0301 1", "/caf\u00e9 2", "/tea")
    page.open("")
    page.row("tea")
    page.find("#filter").send_keys("CAF\u00c9")
    page.wait_names(["Cafe\u0301 1", "caf\u00e9 2"])
    page.type("x")
    page.wait_text("#empty", "No matches")
    page.find("#show-keys").click()
    assert "F2" in page.find("#keys").text


def test_a_phone_shows_the_ends_of_long_names_and_selects_by_touch(phone, dfs):
    names = [f"{'quarterly_report_' * 8}{number}.txt" for number in (1, 2)]
    write(dfs, *(f"/{name}" for name in names))
    phone.open("")

    def fits(element):
        script = """const [node] = arguments, box = node.getBoundingClientRect();
            return node.scrollWidth <= node.clientWidth && box.right <= 360 && box.bottom <= 700"""
        return phone.driver.execute_script(script, element)

    def tap(element):
        for kind, points in (("touchStart", [center(element)]), ("touchEnd", [])):
            phone.driver.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})

    assert fits(phone.row(names[0], "a span + span"))
    assert fits(phone.find("body"))
    phone.find("[data-by=time]").click()
    phone.wait_names(names[::-1])
    phone.click(names[0])
    assert fits(phone.find("#details"))
    phone.find("#details [value=close]").click()
    phone.select(names[0])
    tap(phone.row(names[1]))
    phone.wait_text("#selected", "2 selected")
    assert fits(phone.find("body"))


def test_changes_are_offered_only_where_the_token_may_write(page, make_cluster):
    closed = make_cluster(1)
    assert call(closed.url, "PUT", "/fs/notes/today?parents=true", b"one").status == 201
    admin = {"Authorization": f"Bearer {make_token(closed, 'rights=admin')}"}
    page.url = closed.url
    page.open("#/notes")

    def log_in(query):
        page.wait_text("#login", "Token")
        page.find("#token").send_keys(make_token(closed, query, **admin) + Keys.ENTER)
        page.wait_names(["today"])

    log_in("rights=ro")
    assert not page.find("#upload-files").is_displayed()
    page.find("#filter").send_keys("tod")
    page.select("today")
    assert [page.find(f"#{name}-selected").is_displayed() for name in ("download", "delete")] == [True, False]
    page.type(Keys.DELETE, Keys.F2, "m", "n")
    assert not page.has("dialog")
    page.click("today")
    assert page.has("#download")
    assert not page.has("#delete")

    page.driver.execute_cdp_cmd("Network.clearBrowserCookies", {})
    page.driver.refresh()
    log_in("rights=rw&path=/notes")
    assert page.find("#filter").get_property("value") == "", "the previous login's filter is gone"
    assert page.find("#upload-files").is_displayed()
    page.find("#crumbs a").click()
    page.wait_names(["notes"])
    assert not page.find("#upload-files").is_displayed()
