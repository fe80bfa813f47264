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


@pytest.mark.parametrize(
    "saved",
    [
        FILE.replace("\n", "\r\n").encode("utf-8-sig"),
        f"\ufeff# Zoë\n{FILE}".replace("\n", "\r\n").encode("utf-16-le"),
        f"\ufeff# Zoë\n{FILE}".encode("utf-16-be"),
        FILE.replace("\n", "\n  ").encode(),
        FILE.replace('"]', '", # "10.0.0.3:7100"\n]').replace('secret"', 'secret"  # expires in May').encode(),
        FILE.replace("token", '  "token"').replace("_secret", "\\u005fsecret").encode(),
    ],
)
def test_edited_access_file_reads_the_same(file: Path, saved: bytes) -> None:
    expected = Access.read(file)
    file.write_bytes(saved)
    assert Access.read(file) == expected


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16-le", "utf-16-be", "utf-32"])
def test_access_file_in_another_encoding_is_refused(file: Path, encoding: str) -> None:
    file.write_bytes(f"# Zoë\n{FILE}".encode(encoding))
    with pytest.raises(ValueError, match="save the file as UTF-8") as caught:
        Access.read(file)
    assert "dtask_secret" not in str(caught.value)


def test_access_file_may_have_ipv6_addresses(file: Path) -> None:
    file.write_text(FILE.replace("10.0.0.1", "[fd00::1]").replace("10.0.0.2", "[::1]"))
    assert Access.read(file).servers == ("[fd00::1]:7100", "[::1]:7100")


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ('["10.0.0.1:7100", "10.0.0.2:7100"]', '"10.0.0.1:7100"', "`servers` must be a list"),
        ('"dtask_secret"', "dtask_secret", "line 2"),
        ("authority", "[other]\nauthority", "`authority` must be"),
    ],
)
def test_invalid_access_file_is_refused_with_its_cause(file: Path, old: str, new: str, cause: str) -> None:
    file.write_text(FILE.replace(old, new))
    with pytest.raises(ValueError, match=cause) as caught:
        Access.read(file)
    assert "dtask_secret" not in str(caught.value)


def test_server_argument_replaces_the_addresses_of_an_access_object(file: Path) -> None:
    found = Access.find("c:3", Access.read(file))
    assert (found.servers, found.token) == (("c:3",), "dtask_secret")


def test_other_files_are_refused(tmp_path: Path) -> None:
    (tmp_path / "x").write_text("token = 'a'")
    with pytest.raises(ValueError, match="not a valid access file"):
        Access.read(tmp_path / "x")


def test_endless_access_file_is_refused() -> None:
    with pytest.raises(ValueError, match="larger than the limit of 16 MiB"):
        Access.read(Path("/dev/zero"))


def test_durations_are_numbers_texts_and_timedeltas() -> None:
    assert [times.seconds(one) for one in (1.5, "1h30m", "250ms", dt.timedelta(days=1))] == [1.5, 5400, 0.25, 86_400]
    for wrong in ("soon", "5", "1h 30m", ""):
        with pytest.raises(ValueError, match="invalid duration"):
            times.seconds(wrong)


def test_moment_without_a_zone_is_refused() -> None:
    assert times.microseconds(dt.datetime(1970, 1, 1, 0, 0, 1, tzinfo=dt.timezone.utc)) == 1_000_000
    with pytest.raises(ValueError, match="no time zone"):
        times.microseconds(dt.datetime(2026, 1, 1))
