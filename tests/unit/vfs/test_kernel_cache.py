"""The mount tracks every name that the kernel may use, also beyond its limit on names."""

from __future__ import annotations

import asyncio

import pytest

from dfslib.model import ROOT, InodeId
from dfslib.runtime.clocks import Clock
from dfslib.runtime.tasks import Tasks
from dfslib.vfs.cache import kernel as kernel_cache
from dfslib.vfs.cache.kernel import KernelCache
from tests.cluster.harness.vfs_and_directory import Silent
from tests.deadline import until

FILES = range(100, 70_000)
OLDEST = (ROOT, b"100")


class Kernel(Silent):
    def __init__(self, can_expire):
        self.can_expire = can_expire
        self.expired = set()
        self.dropped = set()

    def knows(self, ino):
        return True

    async def expire(self, names, inodes):
        self.expired.update(names)

    async def invalidate_entry(self, parent, name, *, expire_only=False):
        (self.expired if expire_only else self.dropped).add((parent, name))


def with_too_many_names(kernel, test):
    async def run():
        tasks = Tasks()
        cache = KernelCache(tasks, Clock(int, asyncio.get_running_loop().time))
        cache.attach(kernel)
        for number in FILES:
            cache.names.learn(ROOT, b"%d" % number, InodeId(number))
        await until(lambda: cache.names.find(*OLDEST) is None)
        await test(cache)
        await tasks.close()

    asyncio.run(run())


def test_evicted_names_are_expired_in_the_kernel_and_recalls_keep_working():
    kernel = Kernel(can_expire=True)

    async def test(cache):
        assert kernel.expired | {name for name, _ in cache.cached_names()} == {(ROOT, b"%d" % one) for one in FILES}
        assert len(cache.cached_names()) < len(FILES)
        assert await cache.forget_directory(ROOT)
        assert len(kernel.expired) == len(FILES)
        assert not kernel.dropped

    with_too_many_names(kernel, test)


def test_an_old_kernel_keeps_evicted_names_so_they_are_still_tracked():
    kernel = Kernel(can_expire=False)

    async def test(cache):
        assert len(cache.cached_names()) == len(FILES)
        assert not await cache.forget_directory(ROOT)
        assert await cache.forget_directory(InodeId(5)), "nothing is cached below it"
        assert not kernel.dropped
        assert cache.names.changed(*OLDEST) is not None
        assert cache.names.may_be_stale(InodeId(FILES[0]))

    with_too_many_names(kernel, test)


def test_evicted_names_are_released_when_their_dentries_time_out(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(kernel_cache, "CACHE_S", 0.01)

    async def test(cache):
        await until(lambda: len(cache.cached_names()) < len(FILES))

    with_too_many_names(Kernel(can_expire=False), test)
