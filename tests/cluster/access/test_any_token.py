"""Whatever somebody shows that is no token of his is refused, and nothing comes of it."""

from __future__ import annotations

from base64 import b64encode

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.cluster.access.test_tokens import Tenants, everything, prepare
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster

TEXT = st.text(st.characters(min_codepoint=33, max_codepoint=126), max_size=80)
HAVING = st.sampled_from(["Bearer {}", "bearer  {}", "Basic {}", "{}", "Bearer {0} {0}", "Digest {}"])
ASKED = st.sampled_from(
    [("GET", "/fs/"), ("GET", "/fs/b/secret"), ("PUT", "/fs/b/secret"), ("DELETE", "/fs/b?recursive=true"),
     ("POST", "/fs/new?op=mkdir"), ("GET", "/cluster"), ("POST", "/cluster/tokens"), ("GET", "/session")]
)  # fmt: skip


@pytest.fixture(scope="module")
def tenants(cluster: Cluster) -> Tenants:
    return prepare(cluster)


def broken(tenants: Tenants, draw: st.DataObject) -> str:
    """A token in which something is wrong."""
    token = draw.draw(st.sampled_from([tenants.admin, tenants.a, tenants.all_reads]))
    other = draw.draw(st.sampled_from([tenants.a_reads, "root_" + token.removeprefix("dfs_"), token.upper()]))
    at = draw.draw(st.integers(0, len(token)))
    text = token[:at] + draw.draw(st.sampled_from([other[at:], "", token[at + 1 :], other])) + draw.draw(TEXT)
    known = {tenants.admin, tenants.a, tenants.a_reads, tenants.all_reads}
    return draw.draw(TEXT) if text in known else text


def test_what_is_no_token_opens_nothing(tenants: Tenants) -> None:
    @settings(max_examples=400, deadline=None, suppress_health_check=list(HealthCheck))
    @given(draw=st.data(), having=HAVING, asked=ASKED)
    def show(draw: st.DataObject, having: str, asked: tuple[str, str]) -> None:
        shown = broken(tenants, draw)
        if having.startswith("Basic") and draw.draw(st.booleans()):
            shown = b64encode(f"user:{shown}".encode()).decode()
        answer = call(tenants.cluster.url, *asked, None, Authorization=having.format(shown))
        assert answer.status == 401, answer
        assert b"secret" not in answer.body

    before = everything(tenants)
    show()
    assert everything(tenants) == before
