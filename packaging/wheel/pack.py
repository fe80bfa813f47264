"""Packs a directory as a wheel, adding its RECORD. Usage: pack.py EPOCH DIRECTORY WHEEL."""

import base64
import hashlib
import stat
import sys
import time
import zipfile
from pathlib import Path


def pack(epoch: int, root: Path, wheel: Path) -> None:
    """Writes the files in sorted order, all with the same timestamp."""
    (info,) = root.glob("*.dist-info")
    with zipfile.ZipFile(wheel, "w") as archive:

        def add(name: str, content: bytes, mode: int) -> None:
            entry = zipfile.ZipInfo(name, time.gmtime(epoch)[:6])
            entry.external_attr = (stat.S_IFREG | mode) << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED)

        record = ""
        for path in sorted(path for path in root.rglob("*") if path.is_file()):
            name, content = path.relative_to(root).as_posix(), path.read_bytes()
            add(name, content, stat.S_IMODE(path.stat().st_mode))
            digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=")
            record += f"{name},sha256={digest.decode()},{len(content)}\n"
        name = f"{info.name}/RECORD"
        add(name, f"{record}{name},,\n".encode(), 0o644)


if __name__ == "__main__":
    pack(int(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]))
