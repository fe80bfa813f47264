"""A store in a folder that all clients and workers can reach, such as a network file system."""

from __future__ import annotations

import os
import re
from contextlib import suppress


class Folder:
    """Keeps each value in the file `path/<first 2 digits of the key>/<key>`. It never deletes one."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        if not os.fspath(path):
            raise ValueError("the path of the store's folder is empty; pass a folder that all workers can reach")
        # A handler may change the working directory.
        self.path = os.path.abspath(path)

    def put(self, key: str, data: bytes) -> None:
        """Writes atomically and durably. A repeat writes the file again, which renews its age and repairs it."""
        file = self._file(key)
        shard = os.path.dirname(file)
        # Another process may have created the shard without having synced its parent yet.
        changed = [shard, self.path]
        while not os.path.isdir(changed[-1]) and changed[-1] != os.path.dirname(changed[-1]):
            changed.append(os.path.dirname(changed[-1]))
        os.makedirs(shard, exist_ok=True)
        # `tempfile` would make the file unreadable for other users.
        temporary = f"{file}.{os.urandom(8).hex()}.tmp"
        try:
            with open(temporary, "xb") as output:
                output.write(data)
                output.flush()
                os.fsync(output.fileno())
            os.replace(temporary, file)
        except BaseException:
            with suppress(OSError):
                os.unlink(temporary)
            raise
        for folder in changed:
            descriptor = os.open(folder, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)

    def get(self, key: str) -> bytes:
        """Raises FileNotFoundError if the folder has no such value."""
        with open(self._file(key), "rb") as file:
            return file.read()

    def _file(self, key: str) -> str:
        if not re.fullmatch("[0-9a-f]{64}", key):
            raise ValueError(f"invalid key {key!r}; expected the 64 lowercase hex digits of a SHA-256 hash")
        return os.path.join(self.path, key[:2], key)

    def __repr__(self) -> str:
        return f"Folder({self.path!r})"
