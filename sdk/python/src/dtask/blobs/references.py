"""Turns a large value into a reference and back. The TypeScript SDK uses the same format."""

from __future__ import annotations

import inspect
import os
import re
from hashlib import sha256
from typing import Protocol

from dtask.blobs.folder import Folder
from dtask.errors import StoreError

# A workflow passes results of at most 64 KiB to later steps.
INLINE_BYTES_MAX = 60 << 10
PREFIX = b"dtask-blob:"
_REFERENCE = re.compile(rb"dtask-blob:sha256:([0-9a-f]{64}):([0-9]{1,20})")


class Store(Protocol):
    """Keeps large values by key. Both methods may block, and are called from several threads at once."""

    def put(self, key: str, data: bytes, /) -> object:
        """Returns once the value is durable and others can read it. A key always has the same value."""

    def get(self, key: str, /) -> bytes | None:
        """If there is no such value, returns None or raises KeyError or FileNotFoundError."""


class ReadOnly:
    """A store for dry runs: `save` returns the usual reference, but nothing is written."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def put(self, key: str, data: bytes) -> None:
        pass

    def get(self, key: str) -> bytes | None:
        return self._store.get(key)


def check_store(store: Store | None) -> Store | None:
    if store is not None and not all(callable(getattr(store, name, None)) for name in ("put", "get")):
        raise TypeError(f"option store: {store!r} lacks put() or get(); for a folder, pass dtask.blobs.Folder(path)")
    # Nothing would await such a `put`, so its value would be lost.
    if store is not None and any(map(inspect.iscoroutinefunction, (store.put, store.get))):
        raise TypeError(f"option store: {store!r} has async methods; define put() and get() as regular functions")
    return store


def find_store(store: Store | None) -> Store | None:
    """The given store, or else the folder that DTASK_STORE names."""
    if store is None and (path := os.environ.get("DTASK_STORE")):
        return Folder(path)
    return check_store(store)


def is_reference(data: bytes) -> bool:
    return _REFERENCE.fullmatch(data) is not None


def needs_store(data: bytes, inline_max: int = INLINE_BYTES_MAX) -> bool:
    """Raw bytes that look like a reference are stored too, so that they arrive unchanged."""
    return len(data) > inline_max or data.startswith(PREFIX)


def save(store: Store | None, data: bytes, inline_max: int = INLINE_BYTES_MAX) -> bytes:
    """Returns the bytes to send to the cluster: a reference if there is a store and the value is large."""
    if store is None or not needs_store(data, inline_max):
        return data
    key = sha256(data).hexdigest()
    try:
        store.put(key, data)
    except Exception as error:
        raise _unavailable("write", key, error) from error
    return f"dtask-blob:sha256:{key}:{len(data)}".encode()


def load(store: Store | None, data: bytes) -> bytes:
    """Returns the verified value if `data` is a reference, and otherwise `data`. Raises StoreError."""
    if (reference := _REFERENCE.fullmatch(data)) is None:
        return data
    key, size = reference[1].decode(), int(reference[2])
    blob = f"the value {key} ({size} bytes)"
    if store is None:
        remedy = "pass the writer's store as the option store, or set DTASK_STORE"
        raise StoreError("STORE_NOT_CONFIGURED", f"{blob} is in a store, but this program has none; {remedy}")
    try:
        value = store.get(key)
        # A store may return a bytearray or a memoryview.
        value = value if value is None or type(value) is bytes else bytes(memoryview(value))
    except (KeyError, FileNotFoundError):
        value = None
    except Exception as error:
        raise _unavailable("read", key, error) from error
    if value is None:
        remedy = "check that all programs use the same store, and that it keeps values for long enough"
        raise StoreError("BLOB_MISSING", f"{blob} is not in the store; {remedy}")
    if len(value) != size or sha256(value).hexdigest() != key:
        problem = f"the store returned {len(value)} bytes that do not match {blob}"
        raise StoreError("BLOB_DAMAGED", f"{problem}; restore it from a backup, or submit the same value again")
    return value


def _unavailable(action: str, key: str, error: Exception) -> StoreError:
    return StoreError(
        "STORE_UNAVAILABLE", f"the store failed to {action} the value {key}: {type(error).__name__}: {error}"
    )
