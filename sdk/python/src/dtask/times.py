"""Moments and durations, as people write them and as the protocol counts them."""

from __future__ import annotations

import math
import re
from datetime import datetime, timedelta, timezone

Duration = float | int | timedelta | str
"""Seconds, a timedelta, or a text such as "1h30m" or "250ms"."""

_UNITS = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1, "ms": 0.001}
_PART = re.compile(r"(\d+)(ms|[wdhms])")
_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def seconds(duration: Duration) -> float:
    """How many seconds a duration has."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, str):
        parts = _PART.findall(duration)
        if not parts or "".join(number + unit for number, unit in parts) != duration:
            raise ValueError(f"invalid duration {duration!r}; use a value such as 1h30m, 45s or 250ms")
        return float(sum(int(number) * _UNITS[unit] for number, unit in parts))
    if duration is True or not hasattr(duration, "__float__"):
        raise TypeError(f"invalid duration {duration!r}; use seconds, a timedelta or a text such as 1h30m")
    if math.isnan(duration):
        raise ValueError("invalid duration nan; use a number of seconds")
    return float(duration)


def milliseconds(duration: Duration) -> int:
    """As the protocol has durations."""
    if math.isinf(found := seconds(duration)):
        raise ValueError(f"invalid duration {duration!r}; use a finite number of seconds")
    return round(found * 1_000)


def microseconds(moment: datetime) -> int:
    """As the protocol has moments. One without an offset is refused: nobody knows which zone it means."""
    if not isinstance(moment, datetime):
        raise TypeError(f"expected a datetime with a time zone, not {moment!r}")
    if moment.utcoffset() is None:
        raise ValueError(f"{moment} has no time zone; use datetime(..., tzinfo=ZoneInfo('Europe/Paris'))")
    return (moment - _EPOCH) // timedelta(microseconds=1)


def moment(microseconds: int) -> datetime:
    """A moment of the protocol, in UTC."""
    return _EPOCH + timedelta(microseconds=microseconds)
