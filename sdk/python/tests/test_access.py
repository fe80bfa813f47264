"""Where the nodes are, and what lets a caller in."""

import datetime as dt
from pathlib import Path

import pytest
from dtask import times
from dtask.access import Access

FILE = '''servers = ["10.0.0.1:7100", "10.0.0.2:7100"]
token = "dtask_secret"
authority = """
-----BEGIN CERTIFICATE-----
MIIB
-----END CERTIFICATE-----
"""
'''


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    monkeypatch.delenv("DTASK_ACCESS", raising=False)
    (tmp_path / "w7.access").write_text(FILE)
    return tmp_path / "w7.access"


def test_access_file_has_servers_token_and_authority(file: Path) -> None:
    found = Access.find(access=file)
    assert found.servers == ("10.0.0.1:7100", "10.0.0.2:7100")
    assert found.metadata == (("authorization", "Bearer dtask_secret"),)
    assert found.authority.startswith("-----BEGIN") and "dtask_secret" not in repr(found)


def test_environment_speaks_when_arguments_do_not(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert Access.find().servers == ("127.0.0.1:7100",)
    monkeypatch.setenv("DTASK_ACCESS", str(file))
    monkeypatch.setenv("DTASK_SERVER", "a:1, b:2")
    assert Access.find().servers == ("a:1", "b:2") and Access.find().token
    assert Access.find(["c:3"]).servers == ("c:3",)


def test_other_files_are_refused(tmp_path: Path) -> None:
    (tmp_path / "x").write_text("token = 'a'")
    with pytest.raises(ValueError, match="not a valid access file"):
        Access.read(tmp_path / "x")


def test_durations_are_numbers_texts_and_timedeltas() -> None:
    assert [times.seconds(one) for one in (1.5, "1h30m", "250ms", dt.timedelta(days=1))] == [1.5, 5400, 0.25, 86_400]
    for wrong in ("soon", "5", "1h 30m", ""):
        with pytest.raises(ValueError, match="invalid duration"):
            times.seconds(wrong)


def test_moment_without_a_zone_is_refused() -> None:
    assert times.microseconds(dt.datetime(1970, 1, 1, 0, 0, 1, tzinfo=dt.timezone.utc)) == 1_000_000
    with pytest.raises(ValueError, match="no time zone"):
        times.microseconds(dt.datetime(2026, 1, 1))
