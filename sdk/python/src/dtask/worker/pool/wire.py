"""Messages between the worker and a child: pickled tuples, each preceded by its length, on private pipes.

The worker sends an `AppSource` and the memory limit, then `(serialized assignment, start time)` for each attempt, and
finally None. The child sends `(kind, value)` with one of the kinds below. Payloads and results stay JSON bytes.
"""

from __future__ import annotations

import os
import pickle
import struct
from typing import Any, BinaryIO

READY = 0
"""The app is imported. The value is the set of processes that this has started."""
START_FAILED = 1
"""The app cannot be imported. The value is the reason."""
SAVE = 2
PROGRESS = 3
DONE = 4
"""The value has the fields of the `Ending`, the child's memory use if it exceeds the limit or else 0, whether the child
has had subprocesses, and whether the handler has failed and left work running."""
WAIT = 5
"""The handler has begun (1) or ended (-1) a wait for another task."""

# Single bytes on the control pipe, which a thread of the child reads while a handler runs.
CANCEL = b"c"
INTERRUPT = b"i"

_LENGTH = struct.Struct("I")
# The exit status of a child that has no memory left to report a MemoryError.
EXIT_OUT_OF_MEMORY = 112


def encode(message: object) -> bytes:
    data = pickle.dumps(message, pickle.HIGHEST_PROTOCOL)
    return _LENGTH.pack(len(data)) + data


def read(pipe: BinaryIO) -> Any:
    """Waits for the next message. Returns None if the pipe is closed."""
    header = pipe.read(_LENGTH.size)
    return pickle.loads(pipe.read(_LENGTH.unpack(header)[0])) if header else None


def take(buffer: bytearray) -> Any:
    """Removes the first message from `buffer`. Returns None if it is incomplete."""
    if len(buffer) < _LENGTH.size or len(buffer) < (end := _LENGTH.size + _LENGTH.unpack_from(buffer)[0]):
        return None
    message = pickle.loads(buffer[_LENGTH.size : end])
    del buffer[:end]
    return message


def write_all(descriptor: int, data: bytes) -> None:
    """Writes to a blocking descriptor. A signal can cut a single write short."""
    while data:
        data = data[os.write(descriptor, data) :]
