"""Prepares a bucket for its objects, and copies its settings after them.

A setting is copied only if it has changed at the source since the last run, so that a change in DFS stays. The
extended attribute RECORD of the bucket's directory remembers that, and where the bucket came from.
"""

from __future__ import annotations

import hashlib
import json
import re
import time
from collections.abc import Callable
from typing import Any, Final, NamedTuple
from xml.etree import ElementTree

import msgspec

from dfslib.client.s3_import.listing import Bucket
from dfslib.client.s3_import.objects import Features, read_acl
from dfslib.client.s3_import.report import ImportOptions
from dfslib.client.s3_import.servers import Answer, Cluster, Failed, Refused
from dfslib.wire.undecodable import UNDECODABLE

RECORD: Final = "user.dfs.import"

_TRANSITIONS: Final = frozenset({"Transitions", "NoncurrentVersionTransitions"})
_EXPIRATIONS: Final = frozenset({"Expiration", "NoncurrentVersionExpiration", "AbortIncompleteMultipartUpload"})
_RULE_TAGS: Final = _EXPIRATIONS | {
    "Rule", "ID", "Status", "Prefix", "Filter", "And", "Tag", "Key", "Value", "ObjectSizeGreaterThan",
    "ObjectSizeLessThan", "Days", "Date", "ExpiredObjectDeleteMarker", "NoncurrentDays", "NewerNoncurrentVersions",
    "DaysAfterInitiation", "Transition", "NoncurrentVersionTransition", "StorageClass",
}  # fmt: skip
_UNSUPPORTED: Final = {
    "get_bucket_replication": "replication",
    "get_bucket_notification_configuration": "event notifications",
    "get_bucket_website": "website configuration",
    "get_bucket_logging": "access logging",
}
_NOT_SETTINGS: Final = frozenset({"ResponseMetadata", "Document"})


class _Record(msgspec.Struct):
    """`digests` identify the settings that were copied. `complete_s` is the start of the last run without problems."""

    source: str
    digests: dict[str, str] = {}
    complete_s: int = 0
    is_running: bool = False


class Earlier(NamedTuple):
    """What earlier runs have left in a bucket, as found at the time `checked_s`."""

    has_rules: bool
    complete_s: int
    was_interrupted: bool
    checked_s: int


def _field(name: str) -> Callable[[Answer, Callable[[str], None]], Any]:
    return lambda answer, _complain: answer.get(name) or None


def _wrapped(name: str) -> Callable[[Answer, Callable[[str], None]], Any]:
    return lambda answer, _complain: {name: answer[name]} if answer.get(name) else None


def _default_retention(answer: Answer, _complain: Callable[[str], None]) -> Answer | None:
    configuration: Answer = answer.get("ObjectLockConfiguration", {})
    return configuration if configuration.get("Rule") else None


def _encryption(answer: Answer, _complain: Callable[[str], None]) -> Answer | None:
    default = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    return default if answer.get("ServerSideEncryptionConfiguration", {}).get("Rules") else None


def _lifecycle(answer: Answer, complain: Callable[[str], None]) -> Answer | None:
    """Return the rules that DFS can enforce. boto3 drops unknown elements, which could make a rule delete more."""
    rules, elements = [], ElementTree.fromstring(answer["Document"]).findall("{*}Rule")
    for rule, element in zip(answer.get("Rules", ()), elements, strict=True):
        name = f"the lifecycle rule {rule.get('ID', '')!r}"
        if unknown := sorted({one.tag.rpartition("}")[2] for one in element.iter()} - _RULE_TAGS):
            complain(f"{name} is not copied: DFS does not support {', '.join(unknown)}")
            continue
        if rule.keys() & _TRANSITIONS:
            complain(f"the transitions of {name} are not copied: DFS has no storage classes")
        if rule.keys() & _EXPIRATIONS:
            rules.append({field: value for field, value in rule.items() if field not in _TRANSITIONS})
    return {"Rules": rules} if rules else None


class _Setting(NamedTuple):
    """`read` turns the answer to `get_OPERATION` into the `parameter` of `put_OPERATION`, or None if it is not set."""

    operation: str
    parameter: str
    read: Callable[[Answer, Callable[[str], None]], Any]


_RULES: Final = "lifecycle rules"
_RETENTION: Final = "default retention"
_ENCRYPTION: Final = "default encryption"
_SETTINGS: Final = {
    "public access block": _Setting(
        "public_access_block", "PublicAccessBlockConfiguration", _field("PublicAccessBlockConfiguration")
    ),
    "tags": _Setting("bucket_tagging", "Tagging", _wrapped("TagSet")),
    "CORS rules": _Setting("bucket_cors", "CORSConfiguration", _wrapped("CORSRules")),
    _ENCRYPTION: _Setting("bucket_encryption", "ServerSideEncryptionConfiguration", _encryption),
    _RETENTION: _Setting("object_lock_configuration", "ObjectLockConfiguration", _default_retention),
    _RULES: _Setting("bucket_lifecycle_configuration", "LifecycleConfiguration", _lifecycle),
    "policy": _Setting("bucket_policy", "Policy", _field("Policy")),
}
"""In the order in which they are copied. A policy comes last, because it may forbid the others."""


class Settings:
    """The settings of a bucket and its copy. `complain` gets what is not carried over. Methods raise Failed."""

    def __init__(
        self, dfs: Cluster, source: Bucket, target: Bucket, options: ImportOptions, complain: Callable[[str], None]
    ) -> None:
        self._dfs, self._options, self._complain = dfs, options, complain
        self._started_s = int(time.time())
        self._versioning = source.find("get_bucket_versioning") or {}
        self.source = source._replace(has_versions="Status" in self._versioning)
        self.target = target
        lock = source.find("get_object_lock_configuration") or {}
        has_locks = lock.get("ObjectLockConfiguration", {}).get("ObjectLockEnabled") == "Enabled"
        self.features = Features(has_locks, self._has_acls(), options.decrypt)
        self._record = _Record(f"{source.server.url}{source.name}")
        self._path = ""

    def _has_acls(self) -> bool:
        """Return whether objects can have ACLs, which cost a request each. MinIO reports the same one for all."""
        if self._versioning.get("ResponseMetadata", {}).get("HTTPHeaders", {}).get("server") == "MinIO":
            return False
        try:
            controls = self.source.find("get_bucket_ownership_controls") or {}
        except Refused:
            return True
        return {"ObjectOwnership": "BucketOwnerEnforced"} not in controls.get("OwnershipControls", {}).get("Rules", ())

    def prepare(self) -> Earlier:
        """Create the bucket, with versioning and object lock if the source has them, but nothing that acts on data."""
        target, is_check = self.target, self._options.check
        if not is_check:
            target.call("create_bucket")
        status = target.call("get_bucket_versioning").get("Status")
        self.target = target._replace(has_versions=status is not None)
        self._adopt()
        record = self._record
        earlier = Earlier(self._is_set(_RULES), record.complete_s, record.is_running, self._started_s)
        if is_check:
            if self.source.has_versions and status is None:
                self._complain("its versioning is not enabled in DFS")
            if self.features.has_locks and target.find("get_object_lock_configuration") is None:
                self._complain("its object lock is not enabled in DFS")
            return earlier
        record.is_running = True
        is_enabling = self.source.has_versions and status != "Enabled"
        if is_enabling:
            record.digests.pop("versioning", None)
        self._save()
        if is_enabling:
            target.call("put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"})
            self.target = target._replace(has_versions=True)
        if self.features.has_locks and target.find("get_object_lock_configuration") is None:
            target.call("put_object_lock_configuration", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        return earlier

    def _adopt(self) -> None:
        """Load the record. Raise Failed for a bucket in use, whose objects and settings must not meet the source's."""
        bucket = self._dfs.bucket(self.target.name)
        self._path, stored = bucket.path, None
        if RECORD in self._dfs.listxattr(bucket.path):
            try:
                stored = msgspec.json.decode(self._dfs.getxattr(bucket.path, RECORD), type=_Record)
            except UNDECODABLE as error:
                raise Failed(f"the attribute {RECORD} of {bucket.path} is damaged: remove it ({error})") from error
        if stored is not None and stored.source == self._record.source:
            self._record = stored
        elif not (self._options.merge or self._options.check):
            is_used = bucket.public or any(map(self._is_set, (_RULES, _RETENTION, "policy")))
            if is_used or next(self.target.versions(limit=1), None) is not None:
                origin = "" if stored is None else f" from {stored.source}"
                raise Failed(
                    f"the bucket {bucket.name} in DFS already has objects or rules{origin}: "
                    "choose another name with --as, or add to it with --merge"
                )

    def _is_set(self, name: str) -> bool:
        return self._read(self.target, name) is not None

    def _read(self, bucket: Bucket, name: str) -> Any:
        setting = _SETTINGS[name]
        answer = bucket.find(f"get_{setting.operation}")
        return None if answer is None else setting.read(answer, self._complain)

    def _save(self) -> None:
        self._dfs.setxattr(self._path, RECORD, msgspec.json.encode(self._record))

    def finish(self, *, is_behind: bool, is_complete: bool) -> None:
        """Copy the settings. Lifecycle rules wait while `is_behind`, because an old version may still be current."""
        self._report_unsupported()
        if self._versioning.get("Status") == "Suspended" and self._is_new("versioning", "Suspended"):
            if self._options.check:
                self._complain("its versioning is not suspended in DFS")
            else:
                self.target.call("put_bucket_versioning", VersioningConfiguration={"Status": "Suspended"})
                self._record.digests["versioning"] = _digest("Suspended")
        for name in _SETTINGS:
            try:
                self._copy(name, is_behind=is_behind)
            except Failed as error:
                hint = "; --decrypt leaves it out" if name == _ENCRYPTION else ""
                self._complain(f"cannot copy its {name}: {error}{hint}")
        if not self._options.check:
            self._record.is_running = False
            self._record.complete_s = self._started_s if is_complete else self._record.complete_s
            self._save()

    def _is_new(self, name: str, value: Any) -> bool:
        return _digest(value) != self._record.digests.get(name, _digest(None))

    def _copy(self, name: str, *, is_behind: bool) -> None:
        setting, target = _SETTINGS[name], self.target
        value = None if name == _ENCRYPTION and self._options.decrypt else self._read(self.source, name)
        if self._options.check:
            if self._is_new(name, value) or (value is not None and not self._is_set(name)):
                self._complain(f"DFS does not have its current {name}")
            return
        if not self._is_new(name, value):
            return
        if value is not None and name == _RULES and is_behind:
            raise Failed("they would act on incomplete data; a run that copies the remaining objects adds them")
        if name == "policy" and value is not None:
            own = re.compile(rf'(?<="arn:aws:s3:::){re.escape(self.source.name)}(?=["/*\\])')
            target.call("put_bucket_policy", Policy=own.sub(target.name, value))
        elif value is not None:
            target.call(f"put_{setting.operation}", **{setting.parameter: value})
        elif name == _RETENTION:
            target.call("put_object_lock_configuration", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        else:
            target.call(f"delete_{setting.operation.removesuffix('_configuration')}")
        self._record.digests[name] = _digest(value)
        self._save()

    def _report_unsupported(self) -> None:
        if self._versioning and any(tag in self._versioning["Document"] for tag in (b"<Excluded", b"Folders>true")):
            self._complain("the prefixes that it excludes from versioning are not copied: DFS keeps their versions too")
        for operation, what in (*_UNSUPPORTED.items(), ("get_bucket_acl", "ACL")):
            try:
                answer = self.source.find(operation) or {}
            except Failed as error:
                self._complain(f"cannot find out whether it has any {what}: {error}")
                continue
            if what == "ACL" and any(read_acl(answer)):
                self._complain("its ACL is not copied: use `dfs s3 bucket public` or a policy")
            elif what != "ACL" and any(value for field, value in answer.items() if field not in _NOT_SETTINGS):
                self._complain(f"cannot copy its {what}: DFS does not support that")


def _digest(value: Any) -> str:
    """Identify a setting. MinIO returns the lists in a policy in a different order each time."""
    if isinstance(value, str) and value.lstrip().startswith("{"):
        value = json.loads(value)
    return hashlib.sha256(_canonical(value).encode()).hexdigest()[:32]


def _canonical(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ",".join(sorted(f"{name!r}:{_canonical(one)}" for name, one in value.items())) + "}"
    if isinstance(value, list):
        return "[" + ",".join(sorted(map(_canonical, value))) + "]"
    return repr(str(value))
