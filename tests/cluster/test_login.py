"""The page of a cluster that asks for tokens, in a real browser."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from selenium import webdriver
from selenium.webdriver.common.keys import Keys

from dfslib.wire import routes
from tests.cluster.browser import Page, needs_browser
from tests.cluster.plain_http import call
from tests.cluster.real_cluster import Cluster, MakeCluster
from tests.cluster.test_closed import start_for_code
from tests.cluster.test_tokens import make_token

HEARS = """
const [done] = arguments;
const source = new EventSource("events?path=/notes");
source.addEventListener("position", () => { source.close(); done("position"); });
"""


class Guarded(NamedTuple):
    """A cluster with a file, the page in a browser that has no token, and tokens."""

    page: Page
    admin: str
    reads: str
    one_folder: str


@pytest.fixture
def guarded(driver: webdriver.Chrome, make_cluster: MakeCluster) -> Iterator[Guarded]:
    cluster = make_cluster(1)
    assert call(cluster.url, "PUT", "/fs/notes/today.txt?parents=true", b"one").status == 201
    admin = make_token(cluster, "rights=admin")
    reads, one_folder = (
        make_token(cluster, query, Authorization=f"Bearer {admin}") for query in ("rights=ro", "path=/notes")
    )
    yield Guarded(Page(driver, cluster.url), admin, reads, one_folder)
    driver.delete_all_cookies()  # they are the host's, whatever the port


def enter(page: Page, token: str) -> None:
    page.wait(lambda: page.find("#login").is_displayed(), "a token is asked for")
    assert page.driver.switch_to.active_element == page.find("#token")
    page.find("#token").send_keys(token + Keys.ENTER)


@needs_browser
def test_the_setup_code_logs_in_and_shows_the_admin_token_once(driver: webdriver.Chrome, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 0, DFS_AUTH="required")
    try:
        code = start_for_code(cluster.namenode)
        page = Page(driver, cluster.url)
        page.open("")
        enter(page, "0000 0000 0000 0000")
        page.wait(lambda: "wrong setup code" in page.find("#login-error").text, "it is refused")
        page.find("#token").send_keys(code.lower() + Keys.ENTER)
        page.wait(lambda: page.find("#first-token").is_displayed(), "the token is shown")
        token = page.find("#first-token-text").get_attribute("value")
        assert call(cluster.url, "GET", routes.TOKENS, Authorization=f"Bearer {token}").status == 200
        page.find("#first-token button").click()
        page.wait(lambda: not page.find("#login").is_displayed(), "it is logged in")
        assert driver.execute_async_script("fetch('fs/').then((one) => arguments[0](one.status))") == 200
    finally:
        driver.delete_all_cookies()
        cluster.stop()


@needs_browser
def test_who_logs_in_goes_on_where_he_was(guarded: Guarded, tmp_path: Path) -> None:
    page = guarded.page
    page.open("#/notes")
    enter(page, guarded.admin[:-1] + "_")
    page.wait(lambda: "not valid" in page.find("#login-error").text, "it is refused")
    page.find("#token").send_keys(Keys.ESCAPE)
    page.find("#token").send_keys(Keys.ESCAPE)
    enter(page, guarded.one_folder)
    page.wait_names(["today.txt"])
    assert not page.find("#login").is_displayed()

    (tmp_path / "new.txt").write_text("two")
    page.find("#chosen-files").send_keys(str(tmp_path / "new.txt"))
    page.wait_names(["new.txt", "today.txt"])
    page.click("today.txt")
    page.find("#checksum").click()
    page.wait(lambda: len(page.find('[data-fact="SHA-256"]').text) == 64, "a datanode gives its bytes")
    page.wait(lambda: page.find("#preview").text == "one", "and shows it")
    assert page.driver.execute_async_script(HEARS) == "position"
    page.find("#details [value=close]").click()

    # One that is revoked while somebody is at work: what he does is done when he has another one.
    page.find("#new-folder").click()
    page.find("#answer").send_keys("later")
    shown = {"Authorization": f"Bearer {guarded.admin}"}
    assert call(page.url, "DELETE", f"{routes.TOKENS}?path=/notes", None, **shown).status == 200
    # The page may have noticed already, and its question for a token then covers the button.
    page.driver.execute_script("arguments[0].form.requestSubmit()", page.find("#answer"))
    enter(page, guarded.admin)
    page.wait_names(["later", "new.txt", "today.txt"])


@needs_browser
def test_who_logs_out_leaves_nothing_to_be_seen(guarded: Guarded) -> None:
    page = guarded.page
    page.open("#/notes")
    enter(page, guarded.admin)
    page.wait_names(["today.txt"])
    page.wait(lambda: page.find("#log-out").is_displayed(), "he can log out")
    page.find("#log-out").click()
    page.wait(lambda: page.find("#login").is_displayed() and page.names() == [], "a token is asked for again")
    assert page.driver.get_cookies() == []


@needs_browser
def test_what_a_token_does_not_allow_is_told(guarded: Guarded, tmp_path: Path) -> None:
    page = guarded.page
    page.open("#/notes")
    enter(page, guarded.reads)
    page.wait_names(["today.txt"])
    (tmp_path / "new.txt").write_text("two")
    page.find("#chosen-files").send_keys(str(tmp_path / "new.txt"))
    page.wait(lambda: "you may not do this" in page.find("#failures").text, "it is for reading")
    page.find("#rows").send_keys(Keys.DELETE)
    page.find("#question-yes").send_keys(Keys.ENTER)
    page.wait(lambda: "you may not do this" in page.find("#question-error").text, "nor is anything deleted")


@needs_browser
def test_a_token_for_one_folder_shows_what_it_may(guarded: Guarded) -> None:
    page = guarded.page
    page.open("#cluster")
    enter(page, guarded.one_folder)
    page.wait(lambda: "all of the tree" in page.find("#mounts").text, "others' mounts are not shown")
    assert page.find("#state").text == "healthy"
    assert "1 of 1" in page.find("#figures").text


@needs_browser
def test_calls_are_tried_with_the_same_token(guarded: Guarded) -> None:
    page = guarded.page
    page.open("")
    enter(page, guarded.admin)
    page.wait_names(["notes"])
    page.open("docs#/cluster/get_cluster")
    page.wait(lambda: page.find(".try-out__btn").is_displayed(), "the interface is shown")
    for button in (".try-out__btn", ".execute"):  # by the keyboard: the page still moves
        page.find(button).send_keys(Keys.ENTER)
    page.wait(lambda: page.find(".live-responses-table tbody .response-col_status").text != "", "it is answered")
    assert page.find(".live-responses-table tbody .response-col_status").text.startswith("200")


@needs_browser
def test_the_page_says_that_everybody_may_do_everything(driver: webdriver.Chrome, make_cluster: MakeCluster) -> None:
    page = Page(driver, make_cluster(1).url)
    page.open("#cluster")
    page.wait(lambda: "Everybody" in page.find("#access").text, "it says so")
    assert "dfs token create --admin" in page.find("#access").text
    assert not page.find("#log-out").is_displayed()
