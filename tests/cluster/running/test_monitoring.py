"""The shipped alert rules and dashboard fit the metrics that servers export."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import requests

from tests.deadline import DEADLINE_S

ROOT = Path(__file__).parents[3]
needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool (Debian: prometheus)")


def promtool(*arguments):
    done = subprocess.run(
        ["promtool", *arguments], cwd=ROOT, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.smoke
@pytest.mark.parametrize("name", ["deploy/alerts.yml", "deploy/grafana.json"])
def test_every_metric_that_is_named_exists(cluster, name):
    text = "".join(requests.get(f"{one.url.rstrip('/')}/metrics", timeout=DEADLINE_S).text for one in cluster.servers)
    named = set(re.findall(r"\bdfs_\w+", (ROOT / name).read_text()))
    assert named
    assert named <= set(re.findall(r"^# TYPE (\w+)", text, re.MULTILINE))


@needs_promtool
def test_the_alert_rules_fire_when_they_should():
    promtool("check", "rules", "deploy/alerts.yml")
    promtool("test", "rules", "tests/fixtures/alerts_test.yml")


@needs_promtool
def test_the_dashboard_s_queries_are_valid(tmp_path):
    panels = json.loads((ROOT / "deploy/grafana.json").read_text())["panels"]
    queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    (path := tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    promtool("check", "rules", str(path))
