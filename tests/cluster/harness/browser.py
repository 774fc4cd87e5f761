"""A browser, for tests of the namenode's page."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest
from selenium import webdriver
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from tests.cluster.harness.real_cluster import wait_until

QUIET: Final = (
    "--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--window-size=1100,800",
)  # fmt: skip
_HOLD: Final = """
window.holding = new RegExp(arguments[0]);
if (window.held) return;
window.held = [];
const gate = (line) => holding?.test(line) && new Promise((resume) => held.push(resume));
const [fetch, open, send] = [window.fetch, XMLHttpRequest.prototype.open, XMLHttpRequest.prototype.send];
window.fetch = async (url, options) => { await gate(`${options.method} ${url}`); return fetch(url, options); };
XMLHttpRequest.prototype.open = function (...words) { this.line = words.join(" "); open.apply(this, words); };
XMLHttpRequest.prototype.send = async function (body) { await gate(this.line); send.call(this, body); };
"""
needs_browser = pytest.mark.skipif(shutil.which("chromedriver") is None, reason="needs chromium and chromium-driver")


def begin() -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    for argument in (*QUIET, *(["--no-sandbox"] if os.geteuid() == 0 else [])):
        options.add_argument(argument)
    passwords_stay_here = {"credentials_enable_service": False, "profile.password_manager_leak_detection": False}
    options.add_experimental_option("prefs", passwords_stay_here)
    options.binary_location = shutil.which("chromium") or ""
    return webdriver.Chrome(options, webdriver.ChromeService(shutil.which("chromedriver")))


class Page:
    """What a person sees, and does."""

    def __init__(self, driver: webdriver.Chrome, url: str) -> None:
        self.driver = driver
        self.url = url

    def open(self, place: str) -> None:
        self.driver.get(f"{self.url}{place}")

    def find(self, selector: str) -> WebElement:
        return self.driver.find_element(By.CSS_SELECTOR, selector)

    def names(self) -> list[str]:
        """Return the names in the rows that are drawn."""
        return self.texts("#files:not([hidden]) .row a")

    def texts(self, selector: str) -> list[str]:
        script = "return [...document.querySelectorAll(arguments[0])].map((node) => node.textContent)"
        found: list[str] = self.driver.execute_script(script, selector)
        return found

    def has(self, selector: str) -> bool:
        return bool(self.texts(selector))

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        def holds() -> bool:
            try:
                return condition()
            except (NoSuchElementException, StaleElementReferenceException):  # it is drawn anew at the moment
                return False

        wait_until(holds, what)

    def wait_names(self, names: list[str]) -> None:
        self.wait(lambda: self.names() == names, f"{names} are shown")

    def wait_text(self, selector: str, text: str) -> None:
        self.wait(lambda: text in self.find(selector).text, f"{selector} shows {text!r}")

    def row(self, name: str, part: str = "a") -> WebElement:
        """Wait for an entry's row, and return a part of it."""
        self.wait(lambda: name in self.names(), f"{name} is shown")
        script = """return [...document.querySelectorAll(".row")]
            .find((row) => row.querySelector("a").textContent === arguments[0]).querySelector(arguments[1])"""
        found: WebElement = self.driver.execute_script(script, name, part)
        return found

    def click(self, name: str) -> None:
        """Click an entry's name."""
        self.row(name).click()

    def select(self, *names: str) -> None:
        for name in names:
            self.row(name, "input").click()

    def type(self, *keys: str) -> None:
        """Send keys to the element that has the focus."""
        self.driver.switch_to.active_element.send_keys(*keys)

    def press(self, selector: str, until: str) -> None:
        """A button of a page that may still be scrolling, until something else is there."""

        def is_pressed() -> bool:
            if not self.driver.find_elements(By.CSS_SELECTOR, until):
                self.driver.execute_script("arguments[0].click()", self.find(selector))
            return self.find(until).is_displayed()

        self.wait(is_pressed, f"{selector} is pressed")

    def submit(self, text: str) -> None:
        """Replace the text in the open question, and press Enter."""
        field = self.find("#answer")
        field.clear()
        field.send_keys(text + Keys.ENTER)

    def answer(self, text: str) -> None:
        """Answer the open question, and wait until it closes."""
        self.submit(text)
        self.wait(lambda: not self.has("#question"), "the question closes")

    def confirm(self) -> None:
        """Confirm the open question, and wait until it closes."""
        self.find("#question-yes").click()
        self.wait(lambda: not self.has("#question"), "the question closes")

    def upload(self, *files: Path) -> None:
        self.wait_text("#count", "item")
        self.find("#chosen-files").send_keys("\n".join(map(str, files)))

    def hold(self, pattern: str) -> None:
        """Delay the page's requests whose "METHOD URL" matches the regular expression, until `release`."""
        self.driver.execute_script(_HOLD, pattern)

    def wait_held(self, count: int = 1) -> None:
        self.wait(lambda: self.driver.execute_script("return held.length") >= count, f"{count} requests are held")

    def release(self) -> None:
        self.driver.execute_script("holding = null; for (const resume of held.splice(0)) resume()")
