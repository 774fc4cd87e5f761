"""Lifecycle rules and the end of retentions, on a tree in memory whose clocks the test sets."""

from __future__ import annotations

import asyncio
from datetime import date
from functools import partial, wraps

import pytest

from dfslib.errors import NotPermitted, QuotaExceeded
from dfslib.model import ROOT, RetentionMode
from dfslib.namenode.access.change_audit import ChangeAudit
from dfslib.namenode.api.s3 import calls
from dfslib.namenode.files.lifecycle import LifecycleJob
from dfslib.namenode.history.schedules.retention import DAY_NS, HOUR_NS
from dfslib.namenode.operations import lifecycle as expiring
from dfslib.namenode.operations.by_path.changes import Put
from dfslib.namenode.operations.by_path.literal import object_or_new, place_of
from dfslib.namenode.operations.by_path.multipart import find_expired
from dfslib.namenode.operations.by_path.uploads import BeginUpload
from dfslib.namenode.operations.principal import THE_CLUSTER
from dfslib.namenode.operations.service import Service
from dfslib.runtime.clocks import Clock
from dfslib.tree import buckets, keys, lock_clock, object_index, records, unlink
from dfslib.tree.attrs import AttrChange
from dfslib.tree.create import make_root
from dfslib.tree.descriptions import EMPTY_ETAG
from dfslib.tree.export_places import place_export
from dfslib.tree.exports import ExportRecord
from dfslib.tree.operations.attributes import SetXattr
from dfslib.tree.operations.operation import Done, Operation
from dfslib.tree.operations.places import ByNumber
from dfslib.tree.xattr import IMMUTABLE
from dfslib.wire import objects as wire
from dfslib.wire import session
from dfslib.wire.bucket_config import BucketConfig, Versioning
from dfslib.wire.lifecycle import Expiry, Lifecycle, Rule
from dfslib.wire.object_lock import LockConfiguration, Retention
from tests.unit.namenode.test_keeping import CLIENT, Tree


class Bucket(Tree):
    """A tree with the bucket `logs`. It is 01:00 on some day."""

    def __init__(self):
        super().__init__()
        self.now_s = 0.0
        self.clock = Clock(lambda: self.now_ns, lambda: self.now_s)
        self.job = LifecycleJob(self.engine, self.service, self.clock)
        self.ticker = lock_clock.Ticker(self.raw, self.clock)

    @property
    def top(self):
        return self.read(partial(buckets.find_bucket, name="logs")).attr.ino

    async def call(self, call):
        self.now_ns += 1000
        return (await self.service.run(calls.operation_of(call, THE_CLUSTER), CLIENT)).done

    async def configure(self, **values):
        await self.call(wire.Configure(wire.Name("logs"), list(values), BucketConfig(**values)))

    async def set_rules(self, *rules):
        await self.configure(lifecycle=Lifecycle(rules).with_ids() if rules else None)

    async def put(self, key, **tags):
        self.now_ns += 1000
        put = Put(
            place_of(named(key), object_or_new), parents=True, description=wire.Description(EMPTY_ETAG, tags=tags)
        )
        return (await self.service.run(put, CLIENT)).done.version_id

    async def days(self, count):
        """Let the job run, then let both clocks pass whole days, and let it run after each."""
        await self.job.run_once()
        for _ in range(count):
            self.now_ns, self.now_s = self.now_ns + DAY_NS, self.now_s + 86400
            await self.job.run_once()

    def look(self, call):
        return self.service.look(calls.query_of(call, THE_CLUSTER), CLIENT)

    def listed(self):
        return [one.key.decode() for one in self.look(wire.ListKeys(named(""), b"", b"", 1000)).keys]

    def entries(self):
        """Return the ids of all versions and markers, oldest first."""
        return [one.id for _, one in self.read(lambda txn: list(object_index.scan_bucket(txn, self.top)))][::-1]


def named(key, version_id=""):
    return wire.Name("logs", key.encode(), False, version_id)


def in_a_bucket(story):
    async def run(**fixtures):
        bucket = Bucket()
        await bucket.engine.transact(lambda txn: (make_root(txn, 1), txn.put(keys.session("s"), b"")))
        await bucket.call(wire.CreateBucket(wire.Name("logs")))
        await story(bucket, **fixtures)
        await bucket.collect()
        assert bucket.problems() == []

    @wraps(story)
    def test():
        asyncio.run(run())

    del test.__wrapped__
    return test


@in_a_bucket
async def test_objects_expire_at_the_midnight_after_their_days(bucket):
    for key in ("tmp/a/before", "tmp-not", "other"):
        await bucket.put(key)
    await bucket.set_rules(
        Rule(prefix="tmp/", days=9), Rule(id="short", prefix="tmp/", days=2), Rule(days=1, enabled=False)
    )
    await bucket.days(1)
    await bucket.put("tmp/later")
    assert bucket.look(wire.Find(named("tmp/later"))).expiry == Expiry(20_004 * 86400, "short")
    assert bucket.look(wire.Find(named("other"))).expiry is None
    await bucket.days(1)
    bucket.now_ns += 23 * HOUR_NS - 10**9
    bucket.now_s += 23 * 3600
    await bucket.days(0)
    assert len(bucket.listed()) == 4
    bucket.now_ns, bucket.now_s = bucket.now_ns + 10**9, bucket.now_s + 1
    await bucket.days(0)
    assert bucket.listed() == ["other", "tmp-not", "tmp/later"]
    await bucket.days(1)
    assert bucket.listed() == ["other", "tmp-not"]
    assert [one.name for one in bucket.versions(bucket.top)] == [b"tmp"], "the prefix went too, and undelete has it"
    assert bucket.count(keys.TRACKED) == bucket.count(keys.DUE) == 0


@in_a_bucket
async def test_filters_see_later_changes_of_tags_and_sizes(bucket):
    await bucket.set_rules(Rule(tags={"a": "1", "b": "2"}, days=1), Rule(larger_than=4, smaller_than=9, days=1))
    await bucket.put("both", a="1", b="2", c="3")
    await bucket.put("one", a="1")
    await bucket.put("untagged later", a="1", b="2")
    files = {size: await bucket.make(b"%d" % size, b"x" * size, bucket.top) for size in (4, 5, 9)}
    await bucket.days(1)
    await bucket.call(wire.SetTags(named("untagged later"), {}))
    await bucket.days(3)
    assert bucket.listed() == ["4", "9", "one", "untagged later"]
    await bucket.call(wire.SetTags(named("one"), {"a": "1", "b": "2"}))
    await bucket.write(files[4], b"x")
    await bucket.days(1)
    assert bucket.listed() == ["4", "9", "untagged later"]
    await bucket.days(1)
    assert bucket.listed() == ["9", "untagged later"]


@in_a_bucket
async def test_a_file_on_a_mount_ages_from_its_last_write_or_its_arrival(bucket):
    outside = await bucket.make(b"outside", None)
    await bucket.make(b"file", parent=await bucket.make(b"deep", None, outside))
    await bucket.make(b"single")
    await bucket.set_rules(Rule(days=2))
    written, _ = [await bucket.make(name, parent=bucket.top) for name in (b"written", b"left")]
    await bucket.days(2)
    await bucket.write(written, b"more")
    await bucket.request(session.SetAttr(written, mtime_ns=1))
    for name in (b"outside", b"single"):
        await bucket.request(session.Rename(ROOT, name, bucket.top, name))
    await bucket.days(2)
    assert bucket.listed() == ["outside/deep/file", "single", "written"]
    await bucket.days(1)
    assert bucket.listed() == []


@in_a_bucket
async def test_what_leaves_the_bucket_or_the_rules_stays(bucket):
    await bucket.set_rules(Rule(days=1))
    for key in ("moved/file", "shortened", "immutable"):
        await bucket.put(key)
    await bucket.run(SetXattr(ByNumber(bucket.look(wire.Find(named("immutable"))).attr.ino), IMMUTABLE, b""))
    await bucket.days(0)
    await bucket.request(session.Rename(bucket.top, b"moved", ROOT, b"moved"))
    await bucket.set_rules(Rule(days=5))
    await bucket.days(3)
    assert bucket.listed() == ["immutable", "shortened"]
    home = bucket.read(partial(records.get_attr, ino=bucket.top)).parent
    await bucket.request(session.Rename(home, b"logs", ROOT, b"archive"))
    await bucket.days(9)
    assert bucket.read(records.get_totals).files == 3
    await bucket.request(session.Rename(ROOT, b"archive", home, b"logs"))
    await bucket.days(0)
    assert bucket.listed() == ["immutable"]
    await bucket.set_rules()
    await bucket.days(0)
    assert bucket.count(keys.LIFECYCLE) == 0


@in_a_bucket
async def test_a_versioned_key_gets_a_marker_and_then_goes_entirely(bucket):
    await bucket.put("key")
    await bucket.configure(versioning=Versioning.ENABLED)
    current = await bucket.put("key")
    await bucket.set_rules(Rule(days=3, noncurrent_days=1), Rule(delete_markers=True))
    await bucket.days(1)
    assert bucket.entries() == ["null", current]
    await bucket.days(1)
    assert bucket.entries() == [current]
    await bucket.days(2)
    assert (bucket.listed(), bucket.entries()[:-1]) == ([], [current])
    await bucket.days(2)
    assert bucket.entries() == []
    assert bucket.count(keys.TRACKED) == bucket.count(keys.DUE) == 0


@in_a_bucket
async def test_the_newest_noncurrent_versions_are_kept(bucket):
    await bucket.configure(versioning=Versioning.ENABLED)
    ids = [await bucket.put("key") for _ in range(6)]
    await bucket.set_rules(Rule(noncurrent_days=1, noncurrent_kept=3))
    await bucket.days(5)
    assert bucket.entries() == ids[-4:]
    ids += [await bucket.put("key") for _ in range(2)]
    await bucket.days(0)
    assert bucket.entries() == ids[-4:]
    ids += [await bucket.put("key") for _ in range(3)]
    await bucket.days(0)
    assert bucket.entries() == ids[-6:], "two are beyond the three to keep, but have not been noncurrent for a day"
    await bucket.call(wire.Delete(named("key", ids.pop(-2))))
    await bucket.days(2)
    assert bucket.entries() == ids[-4:]


@in_a_bucket
async def test_locked_versions_expire_only_when_their_locks_have_ended(bucket):
    await bucket.configure(versioning=Versioning.ENABLED, object_lock=LockConfiguration())
    retained, held, _, current = [await bucket.put("key") for _ in range(4)]
    retention = Retention(RetentionMode.COMPLIANCE, bucket.now_ns // 1000 + 60 * 10**6)
    await bucket.call(wire.SetRetention(named("key", retained), retention))
    await bucket.call(wire.SetHold(named("key", held), has_hold=True))
    await bucket.set_rules(Rule(noncurrent_days=1))
    await bucket.days(3)
    assert bucket.entries() == [retained, held, current], "the lock clock has not run"
    with pytest.raises(NotPermitted):
        await bucket.call(wire.Delete(named("key", retained)))
    for _ in range(32):
        bucket.now_s += 2
        await bucket.ticker.run_once()
    await bucket.call(wire.SetHold(named("key", held), has_hold=False))
    await bucket.days(1)
    assert bucket.entries() == [current]


@in_a_bucket
async def test_a_retention_that_was_set_by_a_clock_that_was_ahead_lasts_until_its_date(bucket):
    await bucket.configure(versioning=Versioning.ENABLED, object_lock=LockConfiguration())
    version = named("key", await bucket.put("key"))
    bucket.now_ns += HOUR_NS
    await bucket.call(wire.SetRetention(version, Retention(RetentionMode.COMPLIANCE, bucket.now_ns // 1000 + 10**6)))
    bucket.now_ns -= HOUR_NS
    for _ in range(5):
        bucket.now_s += 2
        await bucket.ticker.run_once()
    with pytest.raises(NotPermitted):
        await bucket.call(wire.Delete(version))
    bucket.now_ns += HOUR_NS + 2 * 10**9
    await bucket.call(wire.Delete(version))
    assert bucket.entries() == []


@in_a_bucket
async def test_a_jump_of_the_wall_clock_expires_nothing(bucket):
    await bucket.put("key")
    await bucket.set_rules(Rule(days=30))
    await bucket.days(1)
    bucket.now_ns += 365 * DAY_NS
    await bucket.days(1)
    bucket.job = LifecycleJob(bucket.engine, bucket.service, bucket.clock)
    await bucket.days(1)
    assert bucket.listed() == ["key"]
    await bucket.days(6)
    assert bucket.listed() == []


@in_a_bucket
async def test_what_is_written_while_the_wall_clock_is_behind_does_not_expire_early(bucket):
    await bucket.configure(versioning=Versioning.ENABLED)
    bucket.now_ns -= 100 * DAY_NS
    old = await bucket.put("old")
    bucket.now_ns += 100 * DAY_NS
    await bucket.set_rules(Rule(prefix="new", days=3), Rule(noncurrent_days=3))
    await bucket.days(0)
    bucket.now_ns -= 365 * DAY_NS
    await bucket.put("new")
    await bucket.put("old")
    await bucket.days(0)
    bucket.now_ns += 365 * DAY_NS
    await bucket.days(3)
    assert (bucket.listed(), old in bucket.entries()) == (["new", "old"], True)
    await bucket.days(1)
    assert (bucket.listed(), old in bucket.entries()) == (["old"], False)


def test_an_append_cannot_weaken_the_default_retention_of_a_new_file():
    for default in (
        LockConfiguration(),
        LockConfiguration(RetentionMode.COMPLIANCE, days=1),
        LockConfiguration(RetentionMode.GOVERNANCE, years=2),
    ):

        async def story(bucket, default=default):
            strict = LockConfiguration(RetentionMode.COMPLIANCE, years=1)
            await bucket.configure(versioning=Versioning.ENABLED, object_lock=strict)
            await bucket.make(b"log", b"one", bucket.top)
            (retained,) = bucket.entries()
            await bucket.configure(object_lock=default)
            await bucket.write(bucket.look(wire.Find(named("log"))).attr.ino, b"two")
            assert bucket.entries()[:-1] == [retained]
            with pytest.raises(NotPermitted):
                await bucket.call(wire.Delete(named("log", retained)))

        in_a_bucket(story)()


@in_a_bucket
async def test_an_export_cannot_hide_the_versions_of_deleted_keys(bucket):
    await bucket.configure(versioning=Versioning.ENABLED)
    version = await bucket.put("dir/key")
    await bucket.call(wire.Delete(named("dir/key")))
    for path in (b"/buckets/logs", b"/buckets/logs/dir"):
        export = partial(place_export, record=ExportRecord("node", path), like=AttrChange(), now_ns=1)
        with pytest.raises(NotPermitted, match="versioned bucket"):
            await bucket.engine.transact(export)
    assert bucket.look(wire.Find(named("dir/key", version))).version_id == version


@in_a_bucket
async def test_a_versioned_bucket_cannot_go_in_one_transaction_with_its_null_versions(bucket):
    class RemoveBoth(Operation, frozen=True):
        """As a rollback does with a directory that may hold an immutable file."""

        def run(self, txn, now_ns):
            top = buckets.find_bucket(txn, "logs").attr
            unlink.unlink(txn, top.ino, b"key", now_ns)
            unlink.rmdir(txn, top.parent, b"logs", now_ns)
            return Done(None)

    await bucket.put("key")
    await bucket.configure(versioning=Versioning.ENABLED)
    with pytest.raises(NotPermitted, match="versioned bucket"):
        await bucket.run(RemoveBoth())
    assert bucket.listed() == ["key"]


@in_a_bucket
async def test_a_refused_deletion_does_not_block_the_others(bucket):
    def delete_object(txn, location, *arguments):
        if location.name == b"b":
            raise QuotaExceeded("no space")
        real(txn, location, *arguments)

    for key in "abc":
        await bucket.put(key)
    await bucket.set_rules(Rule(on_date=date(2020, 1, 1)))
    real = expiring.delete_object
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiring, "delete_object", delete_object)
        await bucket.days(0)
    assert bucket.listed() == ["b"]
    await bucket.days(1)
    assert bucket.listed() == []


@in_a_bucket
async def test_the_audit_log_names_what_has_expired(bucket):
    lines = []

    class Audit(ChangeAudit):
        def write(self, written, *, is_confirmed):
            lines.extend(line.values for line in written)

    for key in ("gone", "kept"):
        await bucket.put(key)
    await bucket.set_rules(Rule(id="brief", prefix="gone", days=1))
    audited = Service(bucket.engine, bucket.clock.wall_ns, lambda: 1, audit=Audit())
    bucket.job = LifecycleJob(bucket.engine, audited, bucket.clock)
    await bucket.days(2)
    assert [(one["action"], one["key"], one["rule"]) for one in lines] == [("expire", "gone", "brief")]


@in_a_bucket
async def test_a_rule_decides_when_an_upload_is_aborted(bucket):
    await bucket.set_rules(Rule(prefix="short", upload_days=1), Rule(prefix="long", upload_days=10))
    settings = wire.Multipart({}, {}, "", is_composite=False)
    uploads = [
        (await bucket.run(BeginUpload(place_of(named(key), object_or_new), b"nonce", None, True, settings))).ino
        for key in ("short", "other", "long")
    ]
    for days, count in ((1, 0), (2, 1), (8, 2), (11, 3)):
        assert bucket.read(partial(find_expired, now_ns=bucket.now_ns + days * DAY_NS)) == uploads[:count]


@pytest.mark.slow
@in_a_bucket
async def test_walks_resume_and_later_work_does_not_depend_on_the_size_of_the_bucket(bucket):
    await bucket.configure(versioning=Versioning.ENABLED)
    for number in range(600):
        await bucket.put(f"kept/{number}")
        await bucket.put("busy")
    await bucket.put("brief")
    await bucket.set_rules(Rule(days=100), Rule(prefix="brief", days=3), Rule(prefix="busy", noncurrent_kept=1))
    await bucket.days(0)
    assert bucket.count(keys.OBJECT_VERSIONS) == 600 + 2 + 1
    assert bucket.count(keys.TRACKED) == 602
    handled, handle = [], expiring._Batch.handle
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiring._Batch, "handle", lambda *arguments: handled.append(handle(*arguments)))
        await bucket.days(10)
    assert bucket.look(wire.ListKeys(named("brief"), b"", b"", 1)).keys == []
    assert len(handled) < 10
