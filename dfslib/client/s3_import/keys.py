"""Brings one key in DFS up to date with the source. Versions can only be appended, so they are copied in order."""

from __future__ import annotations

from typing import Final

from dfslib.client.parallel import Tally
from dfslib.client.s3_import.contents import retrying
from dfslib.client.s3_import.listing import Pair, Version
from dfslib.client.s3_import.objects import Objects
from dfslib.client.s3_import.report import ImportOptions, ImportProblem, Reporter
from dfslib.client.s3_import.servers import Broken, Failed, Refused
from dfslib.client.s3_import.settings import Earlier
from dfslib.model import NAME_MAX
from dfslib.wire.objects import NULL_VERSION

_NEVER_STORED: Final = frozenset({"InvalidTag", "KeyTooLongError", "MetadataTooLarge", "InvalidURI"})
"""DFS's answers to a version that no later run could store either."""
_CONFLICT: Final = "a key cannot be both a file and a directory, as with `a` and `a/b`: rename one at the source"


class Keys:
    """Imports the keys of one bucket. `is_behind` says that a later run could still copy something."""

    def __init__(
        self, objects: Objects, earlier: Earlier, options: ImportOptions, tally: Tally, reporter: Reporter
    ) -> None:
        self._objects, self._source, self._target = objects, objects.source, objects.target
        self._earlier = earlier
        self._options = options
        self._tally = tally
        self._reporter = reporter
        self.is_behind = False

    def run(self, pair: Pair) -> None:
        """Import a key, and report what fails. Raises Broken if a server has stopped answering."""
        settled: set[str] = set()

        def attempt(is_retry: bool) -> None:
            key = pair.key
            if pair.hidden_by and any(map(self._is_hidden, reversed(pair.target))):
                reason = f"the source hides it, and any new keys beside it, behind `{pair.hidden_by}`"
                self._reporter.problem(ImportProblem(self._source.name, f"{reason}: remove that key's versions", key))
                self.is_behind = True
                return
            self._run(Pair(key, self._source.history(key), self._target.history(key)) if is_retry else pair, settled)

        try:
            retrying(attempt)
        except Failed as error:
            self.is_behind = True
            if isinstance(error, Broken) or (isinstance(error, Refused) and error.status in (403, 404)):
                for bucket in (self._source, self._target):
                    bucket.call("list_objects_v2", MaxKeys=1)
            self._reporter.problem(ImportProblem(self._source.name, str(error), pair.key))

    def _run(self, pair: Pair, settled: set[str]) -> None:
        """Make one attempt. `settled` has the ids of the versions that earlier attempts have reported."""
        if pair.source and (reason := _why_no_path(pair)):
            self._reporter.problem(ImportProblem(self._source.name, reason, pair.key))
            self._tally.expect(-sum(one.size for one in pair.source))
            return
        source = _as_directory(pair) if pair.key.endswith("/") else pair.source
        copies = {one.id: one for one in pair.target}
        kept = [one for one in source if one.id in copies and self._is_kept(one, copies[one.id], settled)]
        kept_ids = {one.id for one in kept}
        if [one.id for one in kept] != [one.id for one in pair.target if one.id in kept_ids]:
            self._problem(kept[-1], "its versions have another order in DFS")
        end = source.index(kept[-1]) + 1 if kept else 0
        for version in source[:end]:
            if version.id not in kept_ids and version.id not in settled:
                self._report_gap(version)
                settled.add(version.id)
        missing = [one for one in source[end:] if one.id not in settled or one.id == NULL_VERSION]
        extra = [one for one in pair.target if one.id not in kept_ids]
        if source and not self._options.delete and self._has_diverged(pair, extra, missing):
            self._problem(source[-1], "DFS has a newer version that the source lacks; --delete would remove that")
            return
        self._append(missing, settled)
        is_null_replaced = any(one.id == NULL_VERSION for one in missing)
        self._handle_extra([one for one in extra if not (one.id == NULL_VERSION and is_null_replaced)])

    def _is_kept(self, version: Version, copy: Version, settled: set[str]) -> bool:
        """Compare a version with the one that has its id, and update that. Return False if it must be replaced.

        Only the null version can be: any other id stands for the same bytes for ever.
        """
        if version.id in settled and version.id != NULL_VERSION:
            return True
        options, objects = self._options, self._objects
        is_same = (version.is_marker, version.size) == (copy.is_marker, copy.size)
        if version.id == NULL_VERSION and not version.key.endswith("/"):  # a directory's time follows its entries
            is_same = is_same and version.time_s == copy.time_s
        differences: list[str] = []
        if is_same and not version.is_marker:
            if version.size and (options.check or version.etag != copy.etag):
                is_same = objects.have_same_bytes(version, copy)
            if is_same and not options.quick:
                wanted, differences = objects.compare(version, copy)
                is_same = "set of headers" not in differences
                if is_same and differences and not options.check:
                    objects.update(copy, wanted, differences)
                    self._reporter.count(updated=1)
                for reason in wanted.lost if is_same and version.id not in settled else ():
                    self._problem(version, reason)
        if not is_same and version.id == NULL_VERSION:
            return False
        if not is_same or (differences and options.check):
            self._problem(version, f"the copy has another {' and '.join(differences) or 'content'}")
        elif not differences and version.id not in settled:
            self._reporter.count(unchanged=1)
        self._pass(version)
        settled.add(version.id)
        return True

    def _has_diverged(self, pair: Pair, extra: list[Version], missing: list[Version]) -> bool:
        """Return whether the import would hide or replace what was written in DFS, or leave another version current."""
        if not extra or pair.key.endswith("/"):
            return False
        newest = pair.target[-1]
        if not missing:
            is_expected = newest.is_marker and (not pair.is_live or self._earlier.has_rules)
            return newest == extra[-1] and not is_expected
        expired = newest if newest.is_marker and self._earlier.has_rules else None
        return any(one.time_s > missing[-1].time_s for one in extra if one != expired)

    def _report_gap(self, version: Version) -> None:
        if self._earlier.has_rules and version.time_s < self._earlier.complete_s:
            self._note("has a version that has expired in DFS, but not yet at the source", version)
        else:
            self._problem(version, "it is missing in DFS, and cannot be inserted before the newer versions there")
        self._pass(version)

    def _append(self, missing: list[Version], settled: set[str]) -> None:
        """Copy versions, and stop at one that a later run might copy, so that it can still take its place."""
        for version in missing:
            self._tally.check()
            if self._options.check:
                self._problem(version, "it is missing in DFS, or differs")
                self._pass(version)
                continue
            if self._earlier.was_interrupted and "-" in version.etag:
                self._abort_uploads(version.key)
            try:
                reasons = self._objects.copy(version)
                self._reporter.count(copied=1, copied_bytes=version.size)
            except Refused as error:
                if error.code == "KeyConflict":
                    self._problem(version, _CONFLICT)
                    return
                if (reason := self._why_never(error)) is None:
                    raise self._explained(error, version, is_last=version is missing[-1]) from error
                reasons = [reason]
                self._pass(version)
            for reason in reasons:
                self._problem(version, reason)
            settled.add(version.id)

    def _why_never(self, error: Refused) -> str | None:
        """Return why no run can copy a version, or None if the cause of the error can be removed."""
        if error.server is self._target.server:
            return str(error) if error.code in _NEVER_STORED else None
        needs_key = error.code == "InvalidRequest" and "encrypt" in str(error).lower()
        return "it is encrypted with a client's own key (SSE-C), so only that client can copy it" if needs_key else None

    def _explained(self, error: Refused, version: Version, *, is_last: bool) -> Failed:
        text = str(error)
        if error.server is self._target.server and "encrypt" in text.lower():
            text = f"it is encrypted at the source, and --decrypt would store it unencrypted; {text}"
        which = "" if version.id == NULL_VERSION else f"version {version.id}: "
        failure = Failed(f"{which}{text}{'' if is_last else '; its newer versions are not copied either'}")
        return error if error.code in ("InvalidAccessKeyId", "NoSuchBucket", "ExpiredToken") else failure

    def _abort_uploads(self, key: str) -> None:
        for upload in self._target.call("list_multipart_uploads", Prefix=key).get("Uploads", ()):
            if upload["Key"] == key and upload["Initiated"].timestamp() <= self._earlier.checked_s:
                self._target.call("abort_multipart_upload", Key=key, UploadId=upload["UploadId"])

    def _handle_extra(self, extra: list[Version]) -> None:
        """Note the versions that only DFS has, or delete those that the source also lacks when it is asked again."""
        if extra and self._options.delete:
            present = {one.id for one in self._source.history(extra[0].key)}
            for version in extra:
                if not present and self._is_hidden(version):
                    self._problem(version, "the source has it, but does not list it; it is not deleted")
                elif version.id not in present:
                    self._tally.check()
                    self._target.call("delete_object", **self._target.address(version))
                    self._reporter.count(deleted=1)
        for version in () if self._options.delete else extra:
            self._note("is only in DFS, or has versions that are; --delete would remove them", version)

    def _is_hidden(self, version: Version) -> bool:
        """Return whether the source has a version that it does not list, as MinIO does with `a/b` while `a` exists."""
        if not self._source.has_versions and version.id != NULL_VERSION:
            return False
        try:
            self._source.call("head_object", **self._source.address(version))
        except Refused as error:
            if error.status not in (400, 404, 405):  # for a foreign id, a missing version and a delete marker
                raise
            return error.status == 405
        return True

    def _pass(self, version: Version) -> None:
        self._tally.skip(version.size, f"{self._source.name}/{version.key}")

    def _problem(self, version: Version, reason: str) -> None:
        version_id = "" if version.id == NULL_VERSION else version.id
        self._reporter.problem(ImportProblem(self._source.name, reason, version.key, version_id))

    def _note(self, text: str, version: Version) -> None:
        self._reporter.note(self._source.name, text, version.key)


def _why_no_path(pair: Pair) -> str | None:
    """Return why a key cannot be a path. Such a key is not even sent, because a proxy might resolve its dots."""
    names = pair.key.removesuffix("/").split("/")
    if any(name in ("", ".", "..", ".snapshots") or "\0" in name for name in names):
        return "a key must be a path, without NUL and without segments that are empty, `.`, `..` or `.snapshots`"
    if any(len(name.encode()) > NAME_MAX for name in names):
        return f"a key can have at most {NAME_MAX} bytes between two slashes"
    if pair.key.endswith("/") and any(one.size for one in pair.source):
        return "a key that ends in a slash is a directory, and cannot have content"
    return None


def _as_directory(pair: Pair) -> list[Version]:
    """Return the one version, if any, that DFS keeps of a key that ends in a slash."""
    return [pair.source[-1]._replace(id=NULL_VERSION)] if pair.is_live else []
