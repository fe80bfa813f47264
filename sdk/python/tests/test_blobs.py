"""Large values: the reference format, the folder store, and the test kit."""

from __future__ import annotations

import os
import random
import stat
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import dtask
from dtask import blobs, testing
from dtask.blobs import transfers

LIMIT = 61_440
BIG = "é" * 600_000
DATA = b"x" * (LIMIT + 1)
KEY = sha256(DATA).hexdigest()
REFERENCE = f"dtask-blob:sha256:{KEY}:61441".encode()


@pytest.fixture
def store(tmp_path: Path) -> blobs.Folder:
    return blobs.Folder(tmp_path / "new" / "blobs")


def reason_of(store: Any) -> str:
    with pytest.raises(dtask.StoreError, match=KEY) as raised:
        blobs.load(store, REFERENCE)
    return raised.value.reason


def test_only_a_value_above_60_kib_becomes_a_reference(store: blobs.Folder) -> None:
    assert blobs.save(store, DATA[1:]) == DATA[1:] and not os.path.exists(store.path)
    assert blobs.save(None, DATA) == DATA
    assert blobs.save(store, DATA) == REFERENCE
    assert Path(store.path, KEY[:2], KEY).read_bytes() == DATA


def test_any_bytes_survive_a_round_trip(store: blobs.Folder) -> None:
    generator = random.Random(1)
    starts = [b"", b"dtask-blob:", REFERENCE, REFERENCE[:-1], blobs.save(store, REFERENCE), b'"' + REFERENCE]
    for _ in range(100):
        size = generator.choice([0, 0, 1, 30, LIMIT - generator.randrange(100), LIMIT + 1])
        data = generator.choice(starts) + generator.randbytes(size)
        sent = blobs.save(store, data)
        assert len(sent) <= LIMIT and blobs.load(store, sent) == data


@pytest.mark.parametrize("data", [b"dtask-blob:", REFERENCE + b"\n", REFERENCE.upper(), b"dtask-blob:sha256:../x:1"])
def test_text_that_only_resembles_a_reference_needs_no_store(data: bytes) -> None:
    assert blobs.load(None, data) == data


def test_each_failure_has_its_own_reason(store: blobs.Folder) -> None:
    assert (reason_of(None), reason_of(store), reason_of({})) == ("STORE_NOT_CONFIGURED", *["BLOB_MISSING"] * 2)
    for damaged in (b"", DATA[:-1], DATA + b"x", b"y" + DATA[1:]):
        store.put(KEY, damaged)
        assert reason_of(store) == "BLOB_DAMAGED"
    assert reason_of({KEY: DATA.decode()}) == "STORE_UNAVAILABLE"
    assert blobs.load(store, blobs.save(store, DATA)) == DATA


def test_failed_put_returns_no_reference_and_keeps_the_earlier_file(
    store: blobs.Folder, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(_: int) -> None:
        raise OSError("No space left on device")

    blobs.save(store, DATA)
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(dtask.StoreError, match="STORE_UNAVAILABLE.*No space"):
        blobs.save(store, DATA)
    assert [it.name for it in Path(store.path).rglob(f"{KEY}*")] == [KEY] and store.get(KEY) == DATA


def test_put_syncs_the_file_and_each_new_folder(store: blobs.Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append(os.fstat(descriptor).st_ino))
    store.put(KEY, DATA)
    file = Path(store.path, KEY[:2], KEY)
    assert synced == [it.stat().st_ino for it in (file, *list(file.parents)[:4])]


def test_put_renews_the_age(store: blobs.Folder) -> None:
    file = Path(store.path, KEY[:2], KEY)
    store.put(KEY, DATA)
    os.utime(file, (0, 0))
    store.put(KEY, DATA)
    assert file.stat().st_mtime > 0


def modes_after_put(folder: Path, umask: int) -> list[int]:
    before = os.umask(umask)
    try:
        blobs.Folder(folder).put(KEY, DATA)
    finally:
        os.umask(before)
    return [stat.S_IMODE(it.stat().st_mode) for it in (folder, folder / KEY[:2], folder / KEY[:2] / KEY)]


def test_new_folder_is_private(tmp_path: Path) -> None:
    assert modes_after_put(tmp_path / "new" / "store", umask=0) == [0o700, 0o700, 0o600]


@pytest.mark.parametrize("mode", [0o700, 0o750, 0o755, 0o2770])
@pytest.mark.parametrize("umask", [0, 0o077])
def test_files_get_the_group_and_permissions_of_an_existing_folder(tmp_path: Path, mode: int, umask: int) -> None:
    owner = (65534, 65533) if os.geteuid() == 0 else (os.geteuid(), max([os.getegid(), *os.getgroups()]))
    os.chown(tmp_path, *owner)
    tmp_path.chmod(mode)
    assert modes_after_put(tmp_path, umask) == [mode, mode, mode & 0o666]
    assert {(it.stat().st_uid, it.stat().st_gid) for it in tmp_path.rglob("*")} == {owner}


@pytest.mark.parametrize("modes", [[0o750, 0o755, 0o644], [0o771, 0o711, 0o600]])
def test_writer_outside_the_group_shares_files_only_if_the_folder_keeps_others_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, modes: list[int]
) -> None:
    fstat = os.fstat
    tmp_path.chmod(modes[0])
    with monkeypatch.context() as patch:
        patch.setattr(os, "fstat", lambda it: SimpleNamespace(st_gid=-1, st_mode=fstat(it).st_mode))
        assert modes_after_put(tmp_path, umask=0) == modes


def test_existing_shard_keeps_its_readers(tmp_path: Path) -> None:
    (tmp_path / KEY[:2]).mkdir()
    (tmp_path / KEY[:2]).chmod(0o755)
    tmp_path.chmod(0o770)
    assert modes_after_put(tmp_path, umask=0) == [0o770, 0o775, 0o660]


def test_concurrent_puts_never_show_a_partial_file(store: blobs.Folder) -> None:
    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(lambda _: blobs.load(store, blobs.save(store, DATA)), range(40))) == {DATA}


def test_unusable_stores_and_keys_are_refused(store: blobs.Folder) -> None:
    class Asynchronous(dict[str, bytes]):
        async def put(self, key: str, data: bytes) -> None: ...

    for make in (dtask.App, dtask.Client, dtask.AsyncClient):
        with pytest.raises(TypeError, match="Folder"):
            make(store=store.path)
        with pytest.raises(TypeError, match="async"):
            make(store=Asynchronous())
    with pytest.raises(ValueError, match="invalid key"):
        store.put("../outside", b"")
    with pytest.raises(ValueError, match="empty"):
        blobs.Folder("")


def kit(store: blobs.Store | None) -> tuple[dtask.App, Any, list[Any]]:
    app, seen = dtask.App(store=store), []

    @app.task
    def finished(outcome: dtask.Outcome) -> None:
        seen.append((outcome.arguments, outcome.result))

    @app.task(on_finish=finished, retries=1, retry_on=KeyError, no_retry_on=dtask.DTaskError)
    def twice(text: str) -> str:
        return text * 2

    return app, twice, seen


def test_test_kit_uses_the_store(store: blobs.Folder) -> None:
    app, twice, seen = kit(store)
    assert testing.run(twice, {"text": BIG}).value == BIG * 2
    with testing.capture(app) as tasks:
        twice.submit(BIG)
        app.client.submit(dtask.call("elsewhere", text=BIG))
    assert [it.arguments for it in tasks] == [{"text": BIG}] * 2
    with testing.inline(app) as tasks:
        assert twice.submit(BIG).result() == BIG * 2
    assert tasks[0].output == f'"{BIG * 2}"' and seen == [({"text": BIG}, BIG * 2)]


def test_environment_names_the_default_store(store: blobs.Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DTASK_STORE", store.path)
    app, twice, _ = kit(None)
    with testing.inline(app), dtask.Client() as client:
        assert client.submit(twice.call(BIG)).result() == BIG * 2
    assert len(list(Path(store.path).glob("*/*"))) == 2


def test_store_that_stays_down_fails_the_attempt_but_not_permanently(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfers, "PATIENCE", 0.1)
    (tmp_path / "file").touch()
    ended = testing.run(kit(blobs.Folder(tmp_path / "file"))[1], {"text": BIG})
    assert (ended.attempts, ended.retryable, ended.error_class) == (2, True, "dtask.StoreError")
    assert "STORE_UNAVAILABLE" in ended.error
