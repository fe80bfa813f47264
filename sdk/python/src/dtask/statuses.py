"""Interprets the status of a failed gRPC call, which comes from a node, from a proxy or from gRPC itself."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

import grpc
from google.protobuf.message import DecodeError

from dtask.errors import DTaskError, FieldError, refusal
from dtask.submit_stream import Refused
from dtask.v1 import refusal_pb2, types_pb2

# A secured node closes a connection without TLS with INADEQUATE_SECURITY. gRPC reports that code only in its text.
TLS_REQUIRED = "GOAWAY received; Error code: 12;"
# The same holds for a proxy's HTTP status, and for the direction in which a message was too large.
_HTTP_REFUSAL = re.compile(r"http2 header with status: 4(?!08|29)")
_TOO_LARGE = re.compile(r"http2 header with status: 413|Sent message larger than max|decoded message length too large")
# A proxy that loses its node resets the stream, which gRPC reports as INTERNAL or UNKNOWN.
_LOST = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED, grpc.StatusCode.INTERNAL, grpc.StatusCode.UNKNOWN)


class Silent(grpc.RpcError):  # type: ignore[misc]
    """A node does not even answer a health check, but `successor` does."""

    def __init__(self, server: str, successor: str) -> None:
        super().__init__(server)
        self.successor = successor


def is_broken(error: Any) -> bool:
    """Whether the connection failed, as opposed to the node refusing the call."""
    if isinstance(error, Silent):
        return True
    if isinstance(error, Refused):
        return error.is_broken
    return error.code() in (*_LOST, grpc.StatusCode.DEADLINE_EXCEEDED) and _refusal_in(error) is None


def may_repeat(refused: DTaskError) -> bool:
    if refused.reason == "OUTCOME_UNKNOWN":
        # Without a time to try again a repeat is told the same.
        return refused.retry_after is not None
    return refused.reason in ("NO_LEADER", "UNAVAILABLE")


def is_inconclusive(refused: DTaskError) -> bool:
    """A busy node or a proxy can refuse a resend without having looked for the original."""
    is_from_proxy = _HTTP_REFUSAL.search(refused.detail) is not None
    return refused.reason == "QUEUE_FULL" or (is_from_proxy and refused.reason != "PAYLOAD_TOO_LARGE")


def explain(error: Any, server: str) -> DTaskError:
    """What a failed call means. A connection that broke may have carried the request, or not: it is sent again."""
    if isinstance(error, Silent):
        return refusal("OUTCOME_UNKNOWN", f"{server} is not responding", retry_after=0.0)
    if isinstance(error, Refused):
        return error.error
    if found := _refusal_in(error):
        return found
    code, detail = error.code(), error.details() or ""
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return refusal("OUTCOME_UNKNOWN", f"the request to {server} timed out")
    if code in _LOST and TLS_REQUIRED in detail:
        return refusal(
            "UNAUTHENTICATED",
            f"{server} requires authentication; set DTASK_ACCESS, or pass access=, to a file from `dtask token create`",
        )
    if _TOO_LARGE.search(detail):
        return refusal("PAYLOAD_TOO_LARGE", f"the request is too large for {server} ({detail}); send less data at once")
    if code in _LOST and not _HTTP_REFUSAL.search(detail):
        return refusal(
            "OUTCOME_UNKNOWN" if _was_sent(detail) else "UNAVAILABLE", f"{server}: {detail}", retry_after=0.0
        )
    if code is grpc.StatusCode.UNAUTHENTICATED:
        return refusal("UNAUTHENTICATED", detail)
    return refusal(code.name, detail)


def stream_failure(server: str, error: Any) -> Refused:
    return Refused(explain(error, server), is_broken=_refusal_in(error) is None)


def _was_sent(detail: str) -> bool:
    """gRPC says so of a connection that never stood; any other may have carried the request."""
    return "failed to connect" not in detail.lower() and "connection refused" not in detail.lower()


def _refusal_in(error: Any) -> DTaskError | None:
    trailers = error.trailing_metadata() or ()
    return next((_details(value) for name, value in trailers if name == "grpc-status-details-bin"), None)


def _details(status: bytes) -> DTaskError | None:
    with suppress(DecodeError):
        for detail in refusal_pb2.Refusal.FromString(status).details:
            if detail.type_url.endswith("/dtask.v1.Error"):
                return refusal_of(types_pb2.Error.FromString(detail.value))
    return None


def refusal_of(error: types_pb2.Error) -> DTaskError:
    fields = tuple(FieldError(one.field, one.detail, one.hint) for one in error.errors)
    after = error.retry_after / 1000 if error.HasField("retry_after") else None
    return refusal(error.reason, error.detail, fields, after)
