"""Logins through a real OIDC provider."""

from __future__ import annotations

import pytest

from dfs import HttpNameNode
from tests.cluster.access.test_closed import bearer
from tests.cluster.harness.admin_token import make_admin
from tests.cluster.harness.group import Group
from tests.cluster.harness.oidc_provider import SECRET, OidcProvider
from tests.cluster.harness.people import PASSWORD, add_person, logged_in, new_name, post
from tests.cluster.harness.plain_http import call
from tests.cluster.harness.real_cluster import Cluster, wait_until


class Office(Cluster):
    """A closed cluster with a provider, and the groups design and sales."""

    def __init__(self, folder):
        super().__init__(folder, 1)
        self.provider = OidcProvider(folder)
        self.namenode.env |= self.provider.settings(self.url)
        self.admin = None

    def start(self):
        super().start()  # before the provider, which it must not need
        self.provider.start()
        self.admin = HttpNameNode(self.url, token=make_admin(self))
        for group in ("design", "sales"):
            self.admin.add_group(group, directories=[f"/teams/{group}"])

    def stop(self):
        if self.admin is not None:
            self.admin.close()
        self.provider.stop()
        super().stop()

    def sign_on(self, subject, **fields):
        begun = post(self.url, "oidc/start").json()
        code = self.provider.code_for(begun["url"], subject)
        return post(self.url, "oidc", code=code, verifier=begun["verifier"], **fields)


@pytest.fixture(scope="module")
def office(tmp_path_factory):
    made = Office(tmp_path_factory.mktemp("office"))
    try:
        made.start()
        yield made
        assert SECRET not in made.logs()
        assert "Traceback" not in made.logs()
    finally:
        made.stop()


def test_groups_and_role_follow_the_claims(office):
    office.provider.set_account("1", "Ann", "staff", "/Design", "unknown to DFS", "operators")
    first = bearer(office.sign_on("1").json()["token"])
    user = office.admin.user("ann")
    assert (user.groups, user.role, user.login, user.home) == (["design"], "member", "oidc", "/home/ann")
    assert call(office.url, "PUT", "/fs/teams/design/plan", b"x", **first).status == 201

    office.provider.set_account("1", "renamed", "Operators", "sales")
    assert office.sign_on("1").json()["user"] == "ann"
    assert office.admin.user("ann").groups == ["sales"]
    assert call(office.url, "GET", "/cluster/users", **first).status == 200

    office.provider.set_account("1", "ann", "sales")
    assert b"DFS_OIDC_USER_GROUPS" in office.sign_on("1").body
    user = office.admin.user("ann")
    assert (user.groups, user.role) == ([], "member")
    assert call(office.url, "GET", "/fs/home/ann/", **first).status == 401


def test_outsider_and_disabled_user_are_refused(office):
    office.provider.set_account("outsider", "outsider")
    assert office.sign_on("outsider").status == 403
    assert not office.admin.exists("/home/outsider")
    office.provider.set_account("leaver", "leaver", "staff")
    assert office.sign_on("leaver").status == 201
    office.admin.disable_user("leaver")
    assert office.sign_on("leaver").status == 403


def test_same_name_takes_over_no_user_without_its_link(office):
    name = add_person(office.admin, role="admin")
    office.provider.set_account("namesake", name.upper(), "staff")
    refused = office.sign_on("namesake")
    assert (refused.status, b"is in use" in refused.body) == (403, True)
    assert office.admin.user(name).login == "password"

    link = office.admin.set_user(name, reset_password=True).password_url.rpartition("=")[2]
    assert office.sign_on("namesake").status == 403
    assert office.sign_on("namesake", link=link).json()["user"] == name
    assert office.sign_on("namesake").json()["rights"] == "rw"
    assert post(office.url, "new-password", link=link, password=PASSWORD).status == 403


def test_code_needs_its_verifier_and_works_once(office):
    office.provider.set_account("2", new_name(), "staff")
    own, other = (post(office.url, "oidc/start").json() for _ in range(2))
    code = office.provider.code_for(own["url"], "2")
    statuses = [post(office.url, "oidc", code=code, verifier=one["verifier"]).status for one in (other, own, own)]
    assert statuses == [403, 201, 403]
    assert post(office.url, "oidc", code="", verifier="é").status == 400


def test_local_admin_logs_in_while_the_provider_is_down(office):
    name = add_person(office.admin, role="admin")
    office.provider.set_account("3", new_name(), "staff")
    earlier = bearer(office.sign_on("3").json()["token"])
    office.provider.stop()
    try:
        refused = post(office.url, "oidc", code="any", verifier="0" * 64)
        assert (refused.status, b"Passwords and tokens still work" in refused.body) == (503, True)
        with logged_in(office.url, name) as dfs:
            assert dfs.user(name).role == "admin"
        assert call(office.url, "GET", "/login", **earlier).json()["status"] == "valid"
    finally:
        office.provider.start()
    assert office.sign_on("3").status == 201  # with its new signing key


def test_next_leader_finishes_a_login(tmp_path):
    provider = OidcProvider(tmp_path)
    group = Group(tmp_path, datanodes=1)
    for server in group.namenodes:
        server.env |= provider.settings(f"{group.namenodes[0].url}/")
    provider.set_account("1", "ann", "staff")
    try:
        provider.start()
        group.start()
        group.wait_ready()
        begun = post(group.follower().url, "oidc/start").json()
        code = provider.code_for(begun["url"], "1")
        old = group.leader()
        old.kill()
        new = group.leader(other_than=old)
        wait_until(lambda: call(new.url, "GET", "/login").json()["namenode"] == "open", "it serves")
        assert post(new.url, "oidc", code=code, verifier=begun["verifier"]).json()["user"] == "ann"
    finally:
        provider.stop()
        group.stop()
