"""One tree becomes equal to another: what is new or other there is copied, and what is not there removed if asked to.

Nothing is removed before everything is copied, nor where anything failed: what could not be read may be there. What a
selection leaves out is neither copied nor removed. Whatever ends a run, the next one goes on from what is there.
"""

from __future__ import annotations

import errno
import functools
import stat
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace

from dfslib.client.namenode import HttpNameNode
from dfslib.client.parallel import Tally, run_all
from dfslib.client.transfers import TransferOptions, kind_of_mode, not_copied
from dfslib.client.trees.carrying import carry
from dfslib.client.trees.comparing import Difference, Kind, Outcome
from dfslib.client.trees.sides import RemoteSide, Side, Status, above


@dataclass(frozen=True)
class Plan:
    """What is to be done, in this order. `refused`: what has a directory in its way, or is one where a file is, and
    what is neither file, directory nor link."""

    clear: list[Difference] = field(default_factory=list)
    """What gives way to something of another type."""
    make: list[Difference] = field(default_factory=list)
    copy: list[Difference] = field(default_factory=list)
    set: list[Difference] = field(default_factory=list)
    delete: list[Difference] = field(default_factory=list)
    refused: list[Difference] = field(default_factory=list)

    def steps(self) -> list[tuple[str, Difference]]:
        """Each with its verb."""
        verbs = ("delete", self.clear), ("make", self.make), ("copy", self.copy), ("set", self.set)
        return [(verb, step) for verb, steps in (*verbs, ("delete", self.delete)) for step in steps]

    def without(self, paths: frozenset[str]) -> Plan:
        """Nothing is made or copied at these, or below them."""

        def kept(steps: list[Difference]) -> list[Difference]:
            return [step for step in steps if paths.isdisjoint(("", step.path, *above(step.path)))]

        return replace(self, make=kept(self.make), copy=kept(self.copy)) if paths else self


def plan(outcome: Outcome, *, delete: bool) -> Plan:
    """How B becomes equal to A. Does no I/O."""
    made = Plan()
    refused = cleared = "\0"
    """The directory of which that is being said; no path has a NUL."""
    for difference in outcome.differences:
        path, kind = difference.path, difference.kind
        if path.startswith(refused) or path in outcome.unread:  # an empty directory would pass for its copy
            continue
        if difference.a is not None and not _is_common(difference.a):
            made.refused.append(difference)
            refused = f"{path}/"
            continue
        if kind is Kind.TYPE:
            given_way = _is_replaceable(difference.a) and _is_replaceable(difference.b)
            if not given_way and (not delete or path in outcome.holding or not path):
                made.refused.append(difference)
                refused = f"{path}/" if path else ""
                continue
            made.clear.append(difference)
            cleared = f"{path}/"
        if kind is Kind.ONLY_B:
            if delete and path not in outcome.holding:
                (made.clear if path.startswith(cleared) else made.delete).append(difference)
        elif kind is Kind.ATTRIBUTES:
            made.set.append(difference)
        else:
            (made.make if _is_directory(difference.a) else made.copy).append(difference)
    made.clear.reverse()  # what is in a directory before itself
    made.delete.reverse()
    return made


class Syncer:
    """Carries a plan out. `options.on_error` is told what fails, and the rest is done."""

    def __init__(self, namenode: HttpNameNode, a: Side, b: Side, options: TransferOptions) -> None:
        self._namenode = namenode
        self._a, self._b = a, b
        self._options = options._replace(on_error=self._fail)
        self._on_error = options.on_error
        self._failed = False
        self._in_the_way: set[str] = set()
        self.deleted = 0
        self.has_spared = False
        """Whether there was something to delete, and it was left, as a copy had failed."""

    def run(self, plan: Plan, directories: dict[str, Status]) -> None:
        """`directories`: A's, by their paths."""
        self.refuse(plan)
        self._remove(plan.clear)
        if isinstance(self._b, RemoteSide):
            for step in plan.copy:
                if step.path and step.kind is Kind.CONTENT and _has_other_names(step.b):
                    self._clear(step, functools.partial(self._b.set_apart, step.path))
        plan = plan.without(frozenset(self._in_the_way))
        for difference in plan.make:
            self._try(functools.partial(self._make, difference))
        carry(self._namenode, self._a, self._b, [(step.path, step.a) for step in plan.copy if step.a], self._options)
        self.has_spared = self._failed and bool(plan.delete)
        if not self._failed:
            self._remove(plan.delete)
        new = {step.path for step in plan.make}
        changed = {step.path.rpartition("/")[0] for _, step in plan.steps()} - {""} | new
        pending = {step.path: step.a for step in plan.set if step.a}
        pending |= {path: directories[path] for path in changed if path in directories}
        deepest_first = sorted(pending.items(), key=lambda item: item[0].split("/"), reverse=True)
        for path, found in deepest_first:
            self._try(functools.partial(self._b.set_attributes, path, found))

    def refuse(self, plan: Plan) -> None:
        """Say what is not going to be done. It keeps nothing else from being done."""
        for difference in plan.refused:
            self._on_error(_refusal(self._a, self._b, difference))

    def _make(self, difference: Difference) -> None:
        assert difference.a is not None
        self._b.make_directory(difference.path, difference.a.st_mode)

    def _remove(self, steps: Sequence[Difference]) -> None:
        files = [step for step in steps if not _is_directory(step.b)]
        run_all([functools.partial(self._remove_one, step) for step in files], self._options.jobs, Tally(None))
        for step in steps:
            if _is_directory(step.b):
                self._remove_one(step)

    def _remove_one(self, step: Difference) -> None:
        assert step.b is not None
        if self._clear(step, functools.partial(self._b.remove, step.path, step.b)):
            self.deleted += 1

    def _clear(self, step: Difference, action: Callable[[], object]) -> bool:
        """Where it fails, nothing is written there: that may lead elsewhere."""
        if not (is_done := self._try(action)):
            self._in_the_way.add(step.path)
        return is_done

    def _try(self, action: Callable[[], object]) -> bool:
        try:
            action()
        except OSError as error:
            self._fail(error)
            return False
        return True

    def _fail(self, error: OSError) -> None:
        self._failed = True
        self._on_error(error)


def _is_directory(found: Status | None) -> bool:
    return found is not None and stat.S_ISDIR(found.st_mode)


def _has_other_names(found: Status | None) -> bool:
    return found is not None and stat.S_ISREG(found.st_mode) and found.st_nlink > 1


def _is_common(found: Status) -> bool:
    return stat.S_ISREG(found.st_mode) or stat.S_ISLNK(found.st_mode) or stat.S_ISDIR(found.st_mode)


def _is_replaceable(found: Status | None) -> bool:
    return found is not None and (stat.S_ISREG(found.st_mode) or stat.S_ISLNK(found.st_mode))


def _refusal(a: Side, b: Side, difference: Difference) -> OSError:
    if difference.a is not None and not _is_common(difference.a):
        return not_copied(kind_of_mode(difference.a.st_mode), a.place(difference.path))
    number = errno.EISDIR if _is_directory(difference.b) else errno.ENOTDIR
    what = "a directory is in the way" if _is_directory(difference.b) else "a file is in the way of a directory"
    return OSError(
        number, f"not replaced, {what}; sync --delete removes it unless it is excluded", b.place(difference.path)
    )
