"""The rules of off-site jobs: their settings, when they are due, their secrets, and the choice of a backup."""

import pytest

from dfslib.errors import InvalidArgument
from dfslib.offsite.repository import Backup
from dfslib.offsite.restic import find_restic
from dfslib.offsite.restoring import choose
from dfslib.offsite.secrets import load_secrets
from dfslib.tree.offsite import next_part, with_due_times, with_result
from dfslib.wire.offsite import OffsiteJob, OffsiteRun, OffsiteStatus, Retention, Task, checked, repository_of

MINUTE = 60 * 10**9
HOUR, DAY = 60 * MINUTE, 1440 * MINUTE
CREATED = 100 * DAY + 15 * HOUR


def new(**settings):
    return OffsiteStatus(job=OffsiteJob(name="cloud", repository="/backups", **settings), created_ns=CREATED)


def ran(status, task, at_ns, **fields):
    return with_result(status, OffsiteRun(id="1", task=task, host="", started_ns=at_ns, ended_ns=at_ns + 1, **fields))


def due(status):
    return [one.due_ns for one in with_due_times(status, 200 * DAY).tasks.values()]


def test_late_run_does_not_shift_the_schedule():
    assert due(new()) == [CREATED, None, None]
    late = CREATED + DAY + HOUR
    assert due(ran(new(), Task.BACKUP, late)) == [CREATED + 2 * DAY, late + 1, CREATED + 7 * DAY]
    assert due(ran(new(at_s=7200, keep=None), Task.BACKUP, CREATED))[:2] == [101 * DAY + 2 * HOUR, None]
    assert due(ran(ran(new(), Task.BACKUP, late), Task.PRUNE, late + 5))[1] is None
    assert due(ran(new(every_s=0, check_every_s=0), Task.BACKUP, late)) == [None, None, None]


def test_failed_backup_is_retried_with_growing_pauses_and_becomes_overdue():
    status, pauses = ran(new(), Task.BACKUP, CREATED), []
    for _ in range(100):
        status = ran(status, Task.BACKUP, CREATED + DAY, problem="full")
        pauses.append(due(status)[0] - (CREATED + DAY + 1))
    assert [*pauses[:3], pauses[-1]] == [MINUTE, 2 * MINUTE, 4 * MINUTE, DAY]
    assert [with_due_times(status, CREATED + hours * HOUR).backup.overdue for hours in (29, 31)] == [False, True]


def test_run_with_a_wrong_clock_does_not_stop_backups():
    assert due(ran(new(), Task.BACKUP, 9000 * DAY))[0] == 200 * DAY


def test_checks_cover_all_parts_and_repeat_a_failed_one():
    status, parts = new(check_percent=33), []
    for problem in ("", "damaged", "", "", ""):
        part, count = next_part(status)
        parts.append(part)
        status = ran(status, Task.CHECK, CREATED, part=part, parts=count, problem=problem)
    assert parts == [1, 2, 2, 3, 1]
    assert next_part(ran(status, Task.CHECK, CREATED, part=1, parts=1, problem="damaged")) == (1, 1)
    assert next_part(new(check_percent=0)) == (0, 0)


@pytest.mark.parametrize(
    "address",
    ["/mnt/a=b", "s3:https://host:9000/bucket/dir", "sftp:me@nas:/srv", "sftp://me@nas:2222//srv", "rclone:remote:dir"],
)
def test_repository_address_is_accepted(address):
    assert repository_of(f" {address}\r\n") == address


@pytest.mark.parametrize(
    "address",
    [
        "rest:https://me:hunter2@host/", "sftp://me:hunter2@nas/srv", "rclone::s3,secret_access_key=hunter2:bucket",
        "azure:box:/?sig=hunter2", "https://me:hunter2@host/", "backups", "s3://bucket/dir", "s3:", "/a\nb", "",
    ],
)  # fmt: skip
def test_repository_address_is_refused_without_repeating_it(address):
    with pytest.raises(InvalidArgument) as caught:
        repository_of(address)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": "../x"}, {"name": "a,b"}, {"every_s": -1},
        {"keep": Retention()}, {"keep": Retention(last=1, daily=-1)},
        {"at_s": 86_400}, {"at_s": 0, "every_s": 7 * 3600}, {"check_percent": 101},
    ],
)  # fmt: skip
def test_invalid_job_is_refused(wrong):
    with pytest.raises(InvalidArgument):
        checked(OffsiteJob(**{"name": "cloud", "repository": "/backups"} | wrong))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_secrets_file_as_editors_save_it(tmp_path, monkeypatch, encoding):
    monkeypatch.setenv("RESTIC_PASSWORD_FILE", "/other")
    monkeypatch.setenv("DFS_TOKEN", "token")
    text = "# cloud\r\n\r\nexport RESTIC_PASSWORD='a $b #c'\r\n AWS_SECRET_ACCESS_KEY = key=1 \r\n"
    (tmp_path / "cloud.env").write_text(text, encoding=encoding)
    (tmp_path / "default.env").write_text("RESTIC_PASSWORD=default")
    secrets = load_secrets("cloud", None, tmp_path)
    assert (secrets.environment["RESTIC_PASSWORD"], secrets.environment["AWS_SECRET_ACCESS_KEY"]) == (
        "a $b #c",
        "key=1",
    )
    assert not {"RESTIC_PASSWORD_FILE", "DFS_TOKEN"} & set(secrets.environment)
    assert secrets.redact("wrong key=1.") == "wrong ...."
    assert load_secrets("other", None, tmp_path).environment["RESTIC_PASSWORD"] == "default"


@pytest.mark.parametrize(("text", "message"), [("hunter2", "line 1 is not"), ("KEY=hunter2", "password is missing")])
def test_invalid_secrets_file_is_not_repeated(tmp_path, text, message):
    (tmp_path / "file").write_text(text)
    with pytest.raises(OSError, match=message) as caught:
        load_secrets("cloud", tmp_path / "file", tmp_path)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize(
    ("output", "message"), [("restic 0.16.5 compiled", "0.16.5, which is too old"), ("x", "not restic")]
)
def test_missing_or_old_restic_gets_a_clear_error(tmp_path, output, message):
    program = tmp_path / "restic"
    with pytest.raises(OSError, match=r"cannot find .* install restic 0\.17"):
        find_restic(str(program))
    program.write_text(f"#!/bin/sh\necho {output}")
    program.chmod(0o755)
    with pytest.raises(OSError, match=message):
        find_restic(str(program))


def test_newest_complete_backup_is_chosen_unless_clusters_are_ambiguous():
    old, good, partial, other = backups = [
        Backup(name, 0, cluster, "cloud", name != "b1", 1, 1)
        for name, cluster in (("a1", "lost"), ("a2", "lost"), ("b1", "lost"), ("c1", "trial"))
    ]
    assert choose([old, good, partial], None, "new") == good
    assert (choose(backups, None, "lost"), choose(backups, None, "trial")) == (good, other)
    assert choose(backups, " B", "new") == partial
    for among, wanted, message in (
        (backups, None, "several clusters"),
        (backups, "a", "several backups"),
        ([partial], None, "no complete"),
    ):
        with pytest.raises(OSError, match=message):
            choose(among, wanted, "new")


@pytest.mark.parametrize("cluster", ["new", "lost"])
def test_backup_of_an_empty_cluster_does_not_hide_the_last_with_files(cluster):
    good, empty = Backup("a1", 0, "lost", "cloud", True, 7, 7), Backup("b1", 1, cluster, "cloud", True, 0, 0)
    with pytest.raises(OSError, match=r"b1, has no files: .*a1 of .* \(7 files\)"):
        choose([good, empty], None, "new")
    assert (choose([good, empty], "b1", "new"), choose([empty], None, "new")) == (empty, empty)


def test_password_from_a_sourced_crlf_file_is_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("RESTIC_PASSWORD", "secret\r")
    with pytest.raises(OSError, match="carriage return"):
        load_secrets("cloud", None, tmp_path)
