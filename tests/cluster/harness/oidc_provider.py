"""A real OIDC provider on loopback: the certified npm package oidc-provider, which is installed into build/ once."""

from __future__ import annotations

import fcntl
import json
import socket
import subprocess
from pathlib import Path
from urllib.parse import parse_qs, urljoin, urlsplit

import requests

from tests.cluster.harness.real_cluster import ROOT, free_ports, wait_until
from tests.deadline import DEADLINE_S
from tests.suites import require

VERSION = "8.8.1"
SECRET = "a secret with spaces, + and %41"


def installed() -> Path:
    require("node", "npm")
    folder = ROOT / "build" / f"oidc-provider-{VERSION}"
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            options = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefix", str(folder)]
            subprocess.run(["npm", "install", *options, f"oidc-provider@{VERSION}"], check=True, timeout=600)
            (folder / "installed").touch()
    return folder


class OidcProvider:
    """Its host is `localhost` and the cluster's is 127.0.0.1, so a browser treats them as different sites."""

    def __init__(self, folder: Path) -> None:
        self._modules = installed()
        self._folder = folder
        self._accounts: dict[str, dict] = {}
        self._process: subprocess.Popen | None = None
        (self.port,) = free_ports(1)
        self.url = f"http://localhost:{self.port}"
        self.page_url = ""

    def settings(self, page_url: str) -> dict[str, str]:
        """Return the namenode's variables. The provider will redirect to `page_url`."""
        self.page_url = page_url
        (self._folder / "oidc.secret").write_text(f"\ufeff{SECRET}\r\n")
        return {
            "DFS_OIDC_ISSUER": f"{self.url}/",
            "DFS_OIDC_CLIENT_ID": "dfs",
            "DFS_OIDC_CLIENT_SECRET_FILE": str(self._folder / "oidc.secret"),
            "DFS_OIDC_REDIRECT_URL": page_url,
            "DFS_OIDC_USER_GROUPS": "staff",
            "DFS_OIDC_ADMIN_GROUPS": "Operators",
        }

    def set_account(self, subject: str, name: str, *groups: str) -> None:
        self._accounts[subject] = {"preferred_username": name, "groups": groups}
        (self._folder / "accounts.json").write_text(json.dumps(self._accounts))

    def start(self) -> None:
        script = Path(__file__).with_suffix(".mjs")
        words = [script, self._modules, self.port, self.page_url, SECRET, self._folder / "accounts.json"]
        with (self._folder / "provider.log").open("ab") as log:
            self._process = subprocess.Popen(["node", *map(str, words)], stdout=log, stderr=log)

        def listens() -> bool:
            assert self._process.poll() is None, (self._folder / "provider.log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        wait_until(listens, "the provider listens")

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def code_for(self, url: str, subject: str) -> str:
        """Log in at `url` as a browser would, and return the code for the page."""
        with requests.Session() as browser:
            while not url.startswith(self.page_url):
                query = {"account": subject} if "/interaction/" in url else None
                answer = browser.get(url, params=query, allow_redirects=False, timeout=DEADLINE_S)
                assert answer.is_redirect, answer.text
                url = urljoin(url, answer.headers["Location"])
        return parse_qs(urlsplit(url).query)["code"][0]
