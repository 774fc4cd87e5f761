"""A browser, for tests of the namenode's page."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from typing import Final

import pytest
from selenium import webdriver
from selenium.common.exceptions import NoSuchElementException, StaleElementReferenceException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from tests.cluster.real_cluster import wait_until

QUIET: Final = (
    "--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--window-size=1100,800",
)  # fmt: skip
needs_browser = pytest.mark.skipif(shutil.which("chromedriver") is None, reason="needs chromium and chromium-driver")


def begin() -> webdriver.Chrome:
    options = webdriver.ChromeOptions()
    for argument in (*QUIET, *(["--no-sandbox"] if os.geteuid() == 0 else [])):
        options.add_argument(argument)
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
        return [link.text for link in self.driver.find_elements(By.CSS_SELECTOR, ".row a")]

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        def holds() -> bool:
            try:
                return condition()
            except (NoSuchElementException, StaleElementReferenceException):  # it is drawn anew at the moment
                return False

        wait_until(holds, what)

    def wait_names(self, names: list[str]) -> None:
        self.wait(lambda: self.names() == names, f"{names} are shown")

    def click(self, name: str) -> None:
        """On an entry's name."""
        self.wait(lambda: name in self.names(), f"{name} is shown")
        for link in self.driver.find_elements(By.CSS_SELECTOR, ".row a"):
            if link.text == name:
                link.click()
                return

    def press(self, selector: str, until: str) -> None:
        """A button of a page that may still be scrolling, until something else is there."""

        def is_pressed() -> bool:
            if not self.driver.find_elements(By.CSS_SELECTOR, until):
                self.driver.execute_script("arguments[0].click()", self.find(selector))
            return self.find(until).is_displayed()

        self.wait(is_pressed, f"{selector} is pressed")

    def answer(self, text: str) -> None:
        """To a question."""
        field = self.find("#answer")
        field.clear()
        field.send_keys(text + Keys.ENTER)
        self.wait(lambda: not self.find("#question").is_displayed(), "it is done")
