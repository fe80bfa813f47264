"""A Celery message as the payload of a task, and Celery's names as DTask's."""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, replace
from datetime import datetime
from hashlib import sha256
from typing import Any

import kombu
from celery.utils.imports import symbol_by_name
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json as tagged

_JSON = "application/json"
# A JSON body follows this unchanged, as the last member of the payload. JSON encoders write no raw line feed.
_BODY = b',"body":\n'
# A colon is valid too, but it separates an id from its suffix.
_INVALID = re.compile(r"^[^A-Za-z0-9]+|[^A-Za-z0-9._-]+")
_BUILT_IN_TYPES = ("exec", "http", "steps")


def digest(*parts: object) -> str:
    return sha256(ascii(parts).encode()).hexdigest()[:20]


def valid_name(name: str, length_max: int = 100) -> str:
    """An id, type or queue for DTask. A name that it would refuse gets a hash, so that it stays distinct."""
    if 0 < len(name) <= length_max and not _INVALID.search(name) and name not in _BUILT_IN_TYPES:
        return name
    return f"{_INVALID.sub('-', name)[: length_max - 13]}-{digest(name)[:12]}".lstrip("-._")


@dataclass(frozen=True)
class Message:
    """A message of Celery's protocol 2."""

    headers: dict[str, Any]
    properties: dict[str, Any]
    body: bytes
    content_type: str
    content_encoding: str
    sender: str
    """Identifies the call that sent it. Celery runs two calls with one id twice, but a resend must run once."""

    @property
    def id(self) -> str:
        return str(self.headers["id"])

    @property
    def retries(self) -> int:
        return int(self.headers.get("retries") or 0)

    def eta(self, app: Any) -> datetime | None:
        eta = self.headers.get("eta")
        return maybe_make_aware(maybe_iso8601(eta), app.timezone) if eta else None

    def encode(self) -> bytes:
        """A JSON body stays JSON, so that the web UI and searches can read it. Any other becomes base64."""
        fields = {name: value for name, value in vars(self).items() if name != "body"}
        if self.content_type == _JSON and self.body.startswith(b"[") and not self.headers.get("compression"):
            return b"".join((tagged.dumps(fields)[:-1].encode(), _BODY, self.body, b"}"))
        return str(tagged.dumps({**fields, "base64": base64.b64encode(self.body).decode()})).encode()

    @classmethod
    def decode(cls, payload: bytes) -> Message:
        head, is_split, body = payload.partition(_BODY)
        if is_split:
            return cls(**tagged.loads(head + b"}"), body=body[:-1])
        # An operator may have edited the payload, which also formats it differently.
        fields = tagged.loads(payload)
        body = base64.b64decode(fields.pop("base64")) if "base64" in fields else tagged.dumps(fields["body"]).encode()
        return cls(**{**fields, "body": body})

    def changes_from(self, first: Message) -> str:
        """What a retry has changed. It is usually small, even if the arguments are large."""
        changed = replace(self, body=b"" if self.body == first.body else self.body)
        return changed.encode().decode()

    def with_changes(self, changes: str) -> Message:
        changed = Message.decode(changes.encode())
        return replace(changed, body=changed.body or self.body)

    def raw(self, app: Any, redelivered: bool = False) -> Any:
        return kombu.Message(
            self.body,
            headers=self.headers,
            properties=self.properties,
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            accept=kombu.serialization.prepare_accept_content(app.conf.accept_content),
            delivery_info={**self.properties["delivery_info"], "redelivered": redelivered},
        )

    def request(self, app: Any, hostname: str, *, redelivered: bool = False, **callbacks: Any) -> Any:
        """Celery's `Request`, as its consumer would build it. Raises if the body cannot be decoded."""
        task, raw = app.tasks[self.headers["task"]], self.raw(app, redelivered)
        return symbol_by_name(task.Request)(raw, app=app, task=task, hostname=hostname, **callbacks)
