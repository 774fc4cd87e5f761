"""No step of a diff, a restore, a purge or the removal of a project does unbounded work for one file's hard links."""

from __future__ import annotations

from functools import partial

import pytest

from dfslib.model import ROOT
from dfslib.namenode.history.snapshots import differences, purging, restoring, table
from dfslib.namenode.history.snapshots.past import Past
from dfslib.namenode.history.snapshots.view import SnapshotView
from dfslib.namenode.operations.projects import RemoveProject
from dfslib.tree import keys, records
from dfslib.tree.create import DEFAULT_DIRECTORY, create
from dfslib.tree.link import link
from dfslib.tree.lookup import Location
from dfslib.wire.snapshots import RestoreMode
from tests.model.test_projects_model import at, limited, require_exact

LINKS = 250


def linked():
    """Return a store, a file with many names in a project, and a list that records the names that are read."""
    store, project, file = limited(100)
    store.run(lambda txn: [link(txn, file, project, b"%d" % number, 1) for number in range(LINKS - 1)])
    names, scan = [], store.scan

    def recording(start, end):
        for key, value in scan(start, end):
            if key.startswith(keys.names(file)):
                names.append(key)
            yield key, value

    store.scan = recording
    return store, file, names


def take(store):
    return store.run(lambda txn: table.take(txn, records.get_attr(txn, ROOT), b"s", table.Kind.NAMED, 1))


def test_removing_a_project_reads_the_names_once():
    store, _, names = linked()
    store.run(lambda txn: RemoveProject(at((b"p",)), list).run(txn, 1))
    store.settle()
    assert len(names) == LINKS
    require_exact(store)


def test_a_diff_reports_the_names_in_several_steps():
    store, file, _ = linked()
    comparison, steps = differences.Comparison(ROOT, take(store), None, None), []
    store.run(lambda txn: store.write(txn, file, 0, 1))
    while not comparison.is_done:
        steps.append([one.path for one in comparison.step(store)])
    assert len({path for step in steps for path in step}) == sum(map(len, steps)) == LINKS
    assert max(map(len, steps)) < LINKS / 2


def test_a_restore_reads_a_bounded_number_of_other_names(monkeypatch):
    monkeypatch.setattr(restoring, "_LINKS_MAX", 10)
    store, file, names = linked()
    project = at((b"p",)).number(store)
    inner = store.run(lambda txn: create(txn, project, b"inner", DEFAULT_DIRECTORY, 1)).ino
    store.run(lambda txn: link(txn, file, inner, b"one", 1))
    take(store)
    source = at((b".snapshots", b"s", b"p", b"inner")).attr(SnapshotView(store))
    store.run(
        lambda txn: restoring.Restore(txn, source, RestoreMode.KEEP, None, 1).run(Location(ROOT, b"to", None), None)
    )
    assert at((b"to", b"one")).attr(store).nlink == 1
    assert len(names) < 20


@pytest.mark.parametrize("event", ["nothing", "interruption", "snapshot"])
def test_a_purge_hides_the_names_in_several_transactions(event):
    store, file, names = linked()
    project, snapshots, path = at((b"p",)).number(store), [take(store)], (b"p", b"0")
    search, reads = purging.Search(store, path), []
    while not search.is_done:
        names.clear()
        search.put_back(store.run(partial(purging.purge, files=search.step(store)))[1])
        reads.append(len(names))
        if len(reads) == 1 and event == "interruption":
            search = purging.Search(store, path)
        elif len(reads) == 1 and event == "snapshot":
            snapshots.append(take(store))
    assert max(reads) < LINKS / 2
    for snapshot in snapshots:
        assert records.find_attr(Past(store, snapshot), file) is None
        assert list(records.scan_dentries(Past(store, snapshot), project)) == []
    assert len(list(records.scan_dentries(store, project))) == LINKS
