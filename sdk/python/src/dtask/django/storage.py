"""A store for large values on one of Django's storages."""

from __future__ import annotations

from typing import Any

from django.core.files import storage as files
from django.core.files.base import ContentFile

from dtask.blobs import Folder


class StorageStore:
    """Keeps each value as `<prefix><first 2 digits of the key>/<key>`. It takes a storage or an alias of STORAGES."""

    def __init__(self, storage_or_alias: Any, prefix: str = "dtask/") -> None:
        self._given, self._prefix = storage_or_alias, prefix

    def _locate(self, key: str) -> tuple[Any, str]:
        # An alias is resolved late, so that the settings can create the store.
        storage = files.storages[self._given] if isinstance(self._given, str) else self._given
        return storage, f"{self._prefix}{key[:2]}/{key}"

    def put(self, key: str, data: bytes) -> None:
        storage, name = self._locate(key)
        if isinstance(storage, files.FileSystemStorage) and (not self._prefix or self._prefix.endswith("/")):
            # This storage writes in place and does not sync, so a reader or a crash could meet a partial file.
            return Folder(storage.path(self._prefix)).put(key, data)
        for _ in range(2):
            if (saved := storage.save(name, ContentFile(data))) == name:
                return
            # The storage has chosen another name instead of overwriting. The existing file may be a partial one.
            storage.delete(saved)
            if self.get(key) == data:
                return
            storage.delete(name)
        raise OSError(f"the storage saved {name} as {saved}; use a storage that keeps the names of files")

    def get(self, key: str) -> bytes | None:
        storage, name = self._locate(key)
        try:
            with storage.open(name, "rb") as file:
                return bytes(file.read())
        except Exception:
            # Each storage has its own exception for a missing file.
            if storage.exists(name):
                raise
            return None
