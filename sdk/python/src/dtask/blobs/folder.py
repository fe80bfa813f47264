"""A store in a folder that all clients and workers can reach, such as a network file system."""

from __future__ import annotations

import os
import re
from contextlib import suppress


class Folder:
    """Keeps each value in the file `path/<first 2 digits of the key>/<key>`. It never deletes one.

    A folder that it creates is private to this user. Files get the folder's group and permissions.
    """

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
        os.makedirs(self.path, 0o700, exist_ok=True)
        root = os.stat(self.path)
        with suppress(FileExistsError):
            os.mkdir(shard, 0o700)
        # Every write does this, because the shard's creator may have crashed before it.
        with suppress(OSError):
            descriptor = os.open(shard, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            _inherit(descriptor, root, 0o2777)
            os.close(descriptor)
        # The folder's setgid bit applies here. A shard loses its own if its creator is not in the group.
        temporary = os.path.join(self.path, f"{key}.{os.urandom(8).hex()}.tmp")
        try:
            with open(temporary, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as output:
                _inherit(output.fileno(), root, 0o666)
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


def _inherit(descriptor: int, root: os.stat_result, bits: int) -> None:
    """Gives a file the group of the store's folder and these bits of its mode. Root also sets the owner."""
    # Both calls fail on another user's shard, and on a file system without permissions.
    with suppress(OSError):
        os.fchown(descriptor, root.st_uid if os.geteuid() == 0 else -1, root.st_gid)
    with suppress(OSError):
        mode, status = root.st_mode, os.fstat(descriptor)
        if status.st_gid != root.st_gid:
            # This user is not in the folder's group, whose members therefore count as other users here. They get
            # their permissions if the folder keeps all others out. This user's own group gets no more than others.
            others = mode & 0o007 if mode & 0o001 else mode >> 3 & 0o007
            mode = mode & 0o700 | others << 3 | others
        # A shard never loses a permission, because readers may need it for the values that it has.
        os.fchmod(descriptor, (mode | status.st_mode) & bits)
