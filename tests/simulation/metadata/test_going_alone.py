"""The last member of a group, whose store a start has taken back to its fixed commit."""

from __future__ import annotations

import json
import re
import time
from asyncio import sleep

from dfslib.security.keys import ROOT_FILE, root_of
from dfslib.security.tokens import operator_token
from dfslib.wire import routes
from tests.simulation.harness.cluster import Server
from tests.simulation.harness.scenario import scenario
from tests.simulation.harness.scene import Scene
from tests.simulation.metadata.test_group import members


async def last_member(scene: Scene) -> tuple[Server, int]:
    """It has led, and acknowledged `/file`; and a number of commits that it has at least."""
    leader, *others = await members(scene)
    await scene.write("/file", b"content")
    number = json.loads((await scene.call("GET", "/cluster", server=leader)).body)["metadata"]["logged"]
    for member in (*others, leader):
        scene.kill(member)
    leader.start()
    await sleep(8)
    return leader, number


@scenario(namenodes=3)
async def test_it_goes_on_alone_where_only_its_log_has_the_metadata(scene: Scene) -> None:
    member, _ = await last_member(scene)
    answer = await scene.call("POST", "/cluster/open?force=true", server=member)
    assert b"restarting to continue alone" in answer.body, answer
    await sleep(20)
    assert (await scene.call("GET", "/fs/file", server=member)).body == b"content"


@scenario(namenodes=3)
async def test_it_tells_an_operator_of_all_changes_that_its_log_has(scene: Scene) -> None:
    member, number = await last_member(scene)
    told = re.search(
        rb"has all changes up to .* \(commit (\d+)\);", (await scene.call("GET", "/cluster", server=member)).body
    )
    assert told is not None
    assert int(told[1]) >= number


@scenario(namenodes=3)
async def test_it_asks_for_a_token_that_only_its_log_has(scene: Scene) -> None:
    group = await members(scene)
    leader = group[0]
    root = root_of((leader.folder / "db" / ROOT_FILE).read_bytes().strip())
    key = f"Bearer {operator_token(root, time.time())}"
    made = await scene.call("POST", f"{routes.TOKENS}?rights=admin", server=leader, Authorization=key)
    assert made.status == 201, made
    for member in group:
        scene.kill(member)
    leader.set("DFS_AUTH", "required")
    leader.start()
    await sleep(8)
    assert (await scene.call("POST", "/cluster/open?force=true", server=leader)).status == 401
    shown = f"Bearer {json.loads(made.body)['token']}"
    answer = await scene.call("POST", "/cluster/open?force=true", server=leader, Authorization=shown)
    assert b"restarting to continue alone" in answer.body, answer
