"""A cluster and a logged-in browser for the tests of the web page's snapshots and quotas."""

from __future__ import annotations

import pytest

from tests.cluster.harness.browser import Page
from tests.cluster.harness.logins import fresh_page, log_in, text_of, wait_text
from tests.cluster.history.test_history_api import Client
from tests.cluster.page.test_login import Guarded

_FIND_BUTTON = """return [...document.querySelectorAll("button")]
    .find((one) => one.ariaLabel?.startsWith(arguments[0]) && one.ariaLabel.includes(arguments[1])) ?? null"""


class HistoryPage(Page):
    def shows(self, selector, text):
        wait_text(self, selector, text)

    def push(self, selector):
        """Click an element once it is visible."""
        self.wait(lambda: self.find(selector).is_displayed(), f"{selector} is visible")
        self.find(selector).click()

    def act(self, verb, about=""):
        """Click a row's button, which is found by the name that a screen reader gives it."""

        def is_clicked():
            if found := self.driver.execute_script(_FIND_BUTTON, f"{verb}: ", about):
                found.click()
            return bool(found)

        self.wait(is_clicked, f"there is a button {verb} for {about}")

    def column(self, place, head):
        return self.texts(f'{place} td[data-label="{head}"]')

    def wait_column(self, place, head, texts):
        self.wait(lambda: self.column(place, head) == texts, f"the column {head} of {place} is {texts}")

    def buttons(self, place):
        """Return the texts of the visible buttons."""
        script = "return [...document.querySelectorAll(arguments[0])].filter((one) => one.checkVisibility())"
        return set(self.driver.execute_script(f"{script}.map((one) => one.textContent)", f"{place} button"))

    def fill(self, selector, text):
        self.find(selector).clear()
        self.find(selector).send_keys(text)

    def choose(self, mode):
        self.push(f"#restore-modes [value={mode}]")

    def confirm(self):
        """Confirm the open question, and fail at once if it shows an error."""
        self.push("#question-yes")
        self.wait(lambda: not self.has("#question") or text_of(self, "#question-error"), "the question is answered")
        error = text_of(self, "#question-error")
        assert not error, error

    def fits(self, selector):
        """Return whether an element needs no horizontal scrolling."""
        script = "return [...document.querySelectorAll(arguments[0])].every((n) => n.scrollWidth <= n.clientWidth)"
        return self.has(selector) and self.driver.execute_script(script, selector)


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    """Takes no automatic snapshots, so that the tests know every snapshot."""
    cluster = Guarded(tmp_path_factory.mktemp("guarded"), 1)
    try:
        cluster.start()
        Client(cluster.url, cluster.admin).ok("PUT", "/schedules/", auto="false")
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def admin(guarded):
    return Client(guarded.url, guarded.admin)


@pytest.fixture
def visit(driver, guarded):
    """Returns a function that logs in and opens a place. The test fails if a script throws an uncaught error."""

    def begin(place, token=guarded.admin, url=guarded.url):
        page = HistoryPage(driver, fresh_page(driver, url).url)
        if token:
            log_in(page, token, place)
        else:
            page.open(place)
        return page

    driver.get_log("browser")
    yield begin
    driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    uncaught = [line["message"] for line in driver.get_log("browser") if "Uncaught" in line["message"]]
    assert not uncaught, uncaught


def use_phone(driver):
    metrics = {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": True}
    driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
