"""The SDK's copy of the protocol is that of the repository."""

import sys
from pathlib import Path

import dtask
import pytest

SDK = Path(__file__).resolve().parents[1]


def test_protocol_is_that_of_the_repository(tmp_path: Path) -> None:
    pytest.importorskip("grpc_tools")
    sys.path.insert(0, str(SDK))
    import protocol

    protocol.write(tmp_path)
    installed = Path(dtask.__file__).parent
    for file in sorted((tmp_path / "dtask").rglob("*.*")):
        kept = installed / file.relative_to(tmp_path / "dtask")
        assert kept.read_bytes() == file.read_bytes(), f"{kept.name} is out of date; run sdk/python/protocol.py"
