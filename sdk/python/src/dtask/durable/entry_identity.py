"""The names and fingerprints of journal entries, which every SDK computes in the same way."""

from __future__ import annotations

import re
from hashlib import sha256

NAME_BYTES_MAX = 100
INPUT_BITS = 32
INPUT_MASK = (1 << INPUT_BITS) - 1
# A file name that is not UTF-8 has lone surrogates.
_RESERVED = re.compile(r"[/#\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_HASH_DIGITS = 16
# A step or a loop has this in place of a type. Release 0.4.0 stored 0 there, or the hash of other data.
_BODY_TYPE = 0xFFFF


def escape_name(name: str) -> str:
    """Turns any name into one that a journal accepts, and keeps a valid one."""
    if not _RESERVED.search(name) and len(name.encode()) <= NAME_BYTES_MAX:
        return name
    start = name[: NAME_BYTES_MAX + 1].replace("%", "%25")
    escaped = _RESERVED.sub(lambda it: "".join(f"%{byte:02X}" for byte in utf8(it[0])), start)
    if len(escaped.encode()) <= NAME_BYTES_MAX:
        return escaped
    start = escaped.encode()[: NAME_BYTES_MAX - _HASH_DIGITS - 1].decode(errors="ignore")
    return f"{start}~{sha256(utf8(name)).hexdigest()[:_HASH_DIGITS]}"


def utf8(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def leading(digest: bytes, size: int = 4) -> int:
    """The first bytes of a hash, as a number that is not 0."""
    return int.from_bytes(digest[:size], "big") or 1


def of_input(encoded: bytes) -> int:
    return leading(sha256(encoded).digest())


def of_task(type: str, payload: bytes | None) -> int:
    return leading(sha256(utf8(type)).digest(), 2) << INPUT_BITS | (0 if payload is None else of_input(payload))


def of_body(input: str) -> int:
    """The fingerprint of a step or a loop."""
    return _BODY_TYPE << INPUT_BITS | of_input(input.encode())


def task_matches(fingerprint: int, recorded: int) -> bool:
    """Whether a child or a compensation may take an entry."""
    input = fingerprint & INPUT_MASK
    return not (input and recorded & INPUT_MASK) or recorded in (fingerprint, input)


def body_matches(fingerprint: int, recorded: int, earlier: int = 0) -> bool:
    """Whether a step or a loop may take an entry or its key. `earlier` is the hash that 0.4.0 recorded, if known."""
    if fingerprint == recorded or not (fingerprint and recorded & INPUT_MASK):
        return True
    return recorded & INPUT_MASK == earlier if earlier else recorded >> INPUT_BITS != _BODY_TYPE
