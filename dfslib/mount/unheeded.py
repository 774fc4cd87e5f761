"""What a change may have changed whose answer nobody takes, since its program was killed or its time was up.

The namenode tells a mount nothing of its own changes: who asks corrects what is cached, by the answer. Without that one
the change is taken for somebody else's.
"""

from __future__ import annotations

from dfslib.wire import session as wire


def changed_by(operation: wire.Operation) -> wire.Invalidate | None:
    """As the namenode tells it to others; None for what changes nothing, and for writes, which are sent again."""
    match operation:
        case wire.Create() | wire.Link() | wire.Unlink() | wire.Rmdir():
            return wire.Invalidate(wire.named_in(operation), [], [(operation.parent, operation.name)])
        case wire.Rename():
            names = [(operation.parent, operation.name), (operation.new_parent, operation.new_name)]
            return wire.Invalidate(wire.named_in(operation), [], names)
        case wire.CopyRange():
            return wire.Invalidate([], [operation.target], [])
        case wire.Punch() | wire.SetAttr(size=int()):
            return wire.Invalidate([], [operation.ino], [])
        case wire.SetAttr() | wire.SetXattr() | wire.RemoveXattr():
            return wire.Invalidate([operation.ino], [], [])
    return None
