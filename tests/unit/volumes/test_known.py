"""A host's memory of volumes."""

import pytest

from dfslib.errors import InputOutput
from dfslib.runtime.system import DISK
from dfslib.volumes.known import Known, KnownVolumes


def test_late_news_of_a_removal_does_not_drop_a_new_volume_of_that_name(tmp_path):
    known = KnownVolumes(tmp_path / "known.json", DISK)
    old, new = Known("db", "/db", 1), Known("db", "/db", 2)
    known.update([old])
    known.update([new])
    known.update(drop=[old])
    assert KnownVolumes(tmp_path / "known.json", DISK).all() == [new]


def test_failed_save_fails_no_lookup_and_is_repeated(tmp_path, caplog):
    path, volume = tmp_path / "missing" / "known.json", Known("db", "/db", 1)
    known = KnownVolumes(path, DISK)
    known.update([volume])
    assert known.get("db") == volume
    assert "cannot save the list of volumes" in caplog.text
    path.parent.mkdir()
    known.update()
    assert KnownVolumes(path, DISK).all() == [volume]


def test_damaged_file_is_not_taken_for_an_empty_one(tmp_path):
    (tmp_path / "known.json").write_text("[{")
    with pytest.raises(InputOutput, match="repair or delete"):
        KnownVolumes(tmp_path / "known.json", DISK)
