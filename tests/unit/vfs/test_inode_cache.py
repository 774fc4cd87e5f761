"""What a mount remembers of the tree: never what has changed, never more than it may."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from dfslib.model import ROOT, Attr, FileType, InodeId
from dfslib.vfs.cache.inodes import InodeCache

FILE = Attr(InodeId(5), FileType.FILE, 0o644, size=7)
STEPS = st.lists(
    st.tuples(
        st.sampled_from(["learn", "changed", "enter", "name_changed", "forget_names"]),
        st.integers(1, 9),
        st.sampled_from([b"a", b"b", b"c"]),
    )
)


def test_what_has_changed_is_not_known() -> None:
    dropped: list[InodeId] = []
    tree = InodeCache(10, dropped.append)
    tree.learn(FILE)
    tree.enter(ROOT, b"f", FILE.ino)
    assert (tree.find(ROOT, b"f"), tree.attr(FILE.ino)) == (FILE.ino, FILE)
    tree.accessed(FILE.ino, 99)
    assert (known := tree.attr(FILE.ino)) is not None and known.atime_ns == 99
    tree.changed(FILE.ino)
    assert (tree.attr(FILE.ino), dropped) == (None, [FILE.ino])
    tree.name_changed(ROOT, b"f")
    assert (tree.find(ROOT, b"f"), dropped) == (None, [FILE.ino, ROOT])


def test_of_files_with_several_names_nothing_is_kept() -> None:
    tree = InodeCache(10, lambda _: None)
    tree.learn(FILE)
    tree.learn(Attr(FILE.ino, FileType.FILE, 0o644, nlink=2))
    assert tree.attr(FILE.ino) is None


@given(limit=st.integers(0, 5), steps=STEPS)
def test_it_has_its_bound_and_tells_of_each_inode_that_it_does_not_know_any_more(
    limit: int, steps: list[tuple[str, int, bytes]]
) -> None:
    known: set[InodeId] = set()
    tree = InodeCache(limit, known.discard)
    for what, number, name in steps:
        ino = InodeId(number)
        match what:
            case "learn":
                known.add(ino)
                tree.learn(Attr(ino, FileType.DIRECTORY, 0o755))
            case "enter":
                known.add(ino)
                tree.enter(ino, name, InodeId(number + 1))
            case "name_changed":
                tree.name_changed(ino, name)
            case _:
                getattr(tree, what)(ino)
        assert {one for one in map(InodeId, range(1, 12)) if one in tree} == known
        names = sum(
            tree.find(one, text) is not None for one in map(InodeId, range(1, 12)) for text in (b"a", b"b", b"c")
        )
        assert names <= limit
        assert sum(tree.attr(one) is not None for one in map(InodeId, range(1, 12))) <= limit
