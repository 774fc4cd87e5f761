"""The web page over TLS, behind a proxy with a path prefix, and under another host name than the datanodes'."""

from __future__ import annotations

import pytest
import requests

from dfslib.wire import routes
from tests.cluster.api.test_proxies import start  # noqa: F401
from tests.cluster.harness.browser import needs_browser
from tests.cluster.harness.logins import cookies, execute, fresh_page, log_in, open_call, press, wait_text
from tests.cluster.harness.real_cluster import ROOT
from tests.cluster.harness.tls_cluster import TlsCluster, running
from tests.cluster.page.test_login import FILE, Guarded
from tests.deadline import DEADLINE_S

pytestmark = needs_browser


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = Guarded(tmp_path_factory.mktemp("guarded"), 1)
    try:
        made.start()
        yield made
    finally:
        made.stop()


def use_everything(page, token, tmp_path):
    """Log in, read from a datanode, upload, try a call, follow an error page, and log out. Return the cookies."""
    log_in(page, token, "#/notes")
    page.click("today.txt")
    wait_text(page, "#preview", "private words")
    page.driver.refresh()
    page.wait(lambda: "today.txt" in page.names(), "the list is back")
    (tmp_path / tmp_path.name).write_text("uploaded")
    page.find("#chosen-files").send_keys(str(tmp_path / tmp_path.name))
    page.wait(lambda: tmp_path.name in page.names(), "the upload is listed")
    open_call(page, "files/get_fs", "notes/today.txt")
    assert "private words" in execute(page)
    open_call(page, "server/post_batch")
    assert "ENOENT" in execute(page), "the datanode looks for the example's file"
    found = cookies(page)
    page.open("fs/notes/missing")
    press(page, "a")
    wait_text(page, "#state", "Healthy")
    press(page, "#log-out")
    wait_text(page, "#login-reason", "logged out")
    assert found
    assert cookies(page) == []
    return found


@pytest.mark.parametrize("host", ["localhost", "files.localhost"])
def test_another_host_name_than_the_datanodes(driver, cluster, tmp_path, host):
    use_everything(fresh_page(driver, cluster.url.replace("127.0.0.1", host)), cluster.admin, tmp_path)


def test_a_proxy_with_a_path_prefix(driver, cluster, start, tmp_path):  # noqa: F811
    location = (ROOT / "docs/web-page.md").read_text().split("```")[1]
    url = start("nginx", f"server {{ listen 80; {location} location = /healthz {{ return 204; }} }}")
    found = use_everything(fresh_page(driver, f"{url}dfs/"), cluster.admin, tmp_path)
    assert all(cookie["path"].startswith("/dfs/") for cookie in found)


def test_tls_makes_the_cookies_secure(driver, tmp_path):
    with running(TlsCluster(tmp_path, 1, DFS_LOG_COPIES="0")) as cluster:
        requests.put(f"{cluster.url}{FILE[1:]}?parents=true", b"private words", timeout=DEADLINE_S).raise_for_status()
        admin = requests.post(f"{cluster.url}{routes.TOKENS[1:]}?rights=admin", timeout=DEADLINE_S).json()["token"]
        driver.execute_cdp_cmd("Security.setIgnoreCertificateErrors", {"ignore": True})  # the test's own CA
        found = use_everything(fresh_page(driver, cluster.url), admin, tmp_path)
    assert {(cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) for cookie in found} == {(True, True, "Strict")}
