"""How users log in to the page, with a password and through a real OIDC provider, and what a member sees."""

from __future__ import annotations

import pytest
from selenium.webdriver.common.keys import Keys

from tests.cluster.access.test_closed import bearer
from tests.cluster.access.test_single_sign_on import office
from tests.cluster.clients.test_cli import ask
from tests.cluster.harness.browser import needs_browser
from tests.cluster.harness.logins import cookies, fresh_page, press, save_token, text_of, wait_text
from tests.cluster.harness.people import PASSWORD, add_person, new_name, waiting_login
from tests.cluster.harness.plain_http import call
from tests.deadline import DEADLINE_S

__all__ = ["office"]
pytestmark = needs_browser


@pytest.fixture
def page(driver, office):
    return fresh_page(driver, office.url)


def fill(page, **fields):
    """Type into the fields with these ids, and submit."""
    for name, text in fields.items():
        selector = f"#{name.replace('_', '-')}"
        page.wait(lambda selector=selector: page.has(selector), f"{selector} is there")
        field = page.find(selector)
        field.clear()
        field.send_keys(text)
    field.send_keys(Keys.ENTER)


def sign_on(page, subject):
    press(page, "#sso")
    wait_text(page, "body", "Provider")
    fill(page, account=subject)


def test_member_sets_a_password_makes_a_token_and_logs_out(page, office):
    name = new_name()
    link = office.admin.add_user(name, groups=["design"]).password_url
    office.admin.write_text(f"/home/{name}/welcome.txt", "hello")
    page.driver.get(link)
    fill(page, new_password=PASSWORD, new_password_again=PASSWORD + "x")
    wait_text(page, "#login-error", "differ")
    fill(page, new_password=PASSWORD, new_password_again=PASSWORD)
    wait_text(page, "#account", name)
    page.wait_names(["welcome.txt"])
    assert text_of(page, "header nav").split() == ["Files", "Keys", "API"]

    page.open("#cluster")
    press(page, "#own-keys #create-token")
    assert page.texts("#question [name=rights] option") == ["Read-only", "Read and write"]
    page.find("#question [name=name]").send_keys("laptop" + Keys.ENTER)
    token = save_token(page)
    wait_text(page, "#own-keys", "laptop")
    assert call(office.url, "GET", "/login", **bearer(token)).json()["token"]["user"] == name

    (session,) = {one["value"] for one in cookies(page) if one["name"].startswith("dfs_token")}
    press(page, "#log-out")
    wait_text(page, "#login-reason", "You have logged out.")
    assert call(office.url, "GET", "/login", **bearer(session)).json()["status"] == "unknown"
    page.driver.get(link)
    wait_text(page, "#login-error", "used already")


def test_user_changes_the_password_and_is_logged_out_by_disable(page, office):
    name = add_person(office.admin)
    page.open("#/home")
    fill(page, user_name=name, password="not the password")
    wait_text(page, "#login-error", "password is wrong")
    fill(page, password=PASSWORD)
    page.wait_names([name])
    press(page, "#change-password")
    fill(page, old_password=PASSWORD, new_password="a second password", new_password_again="a second password")
    wait_text(page, "#message", "Your password is changed")
    assert office.admin.log_in(name, "a second password").user == name
    office.admin.disable_user(name)
    wait_text(page, "#login-reason", "Your login has ended")


def test_token_still_logs_in(page, office):
    page.open("")
    press(page, "#other-form")
    fill(page, token=office.admin.create_token(rights="admin", name="boss").token)
    wait_text(page, "#account", "boss")


def test_single_sign_on_returns_to_the_place_and_makes_an_admin(page, office):
    office.provider.set_account("page", "olga", "Operators")
    page.open("#cluster")
    sign_on(page, "cancel")
    wait_text(page, "#login-error", "you cancelled")
    sign_on(page, "page")
    wait_text(page, "#tokens", "as olga")
    assert page.driver.current_url == f"{office.url}#cluster"
    assert not page.has("#change-password")


def test_code_from_another_tab_is_ignored(page):
    page.open("?code=stolen&state=unknown")
    wait_text(page, "#login-error", "not begun in this tab")


def test_link_connects_an_identity(page, office):
    name = new_name()
    office.provider.set_account("invited", "another name", "staff")
    page.driver.get(office.admin.add_user(name, uid=1234).password_url)
    sign_on(page, "invited")
    wait_text(page, "#account", name)
    assert office.admin.user(name).login == "oidc"


def test_command_is_approved_after_single_sign_on(page, office, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    office.provider.set_account("headless", "hedda", "staff", "sales")
    with waiting_login(office.url) as (command, link, code):
        page.driver.get(link)
        sign_on(page, "headless")
        wait_text(page, "#login", "all the rights of hedda")
        fill(page, approval_code=code)
        wait_text(page, "#login", "Approved")
        assert command.wait(DEADLINE_S) == 0
        assert " as hedda until " in command.stdout.read()
    assert ask(office.url, "mkdir", "/teams/sales/leads").returncode == 0
