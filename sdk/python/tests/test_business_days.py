"""Compares a cluster's business days with NumPy's, on generated calendars."""

import json
import random
from datetime import date, datetime, timedelta, timezone
from urllib.parse import urlencode
from urllib.request import urlopen
from zoneinfo import ZoneInfo

import numpy as np
import pytest

WEEKDAYS = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"]
ZONES = ["Europe/London", "America/New_York", "America/Santiago", "Australia/Lord_Howe", "Pacific/Kiritimati"]
DAYS = np.arange("2088-01-01", "2092-01-01", dtype="datetime64[D]")
MONTHS = np.arange("2088-01", "2092-01", dtype="datetime64[M]")
START = datetime(2089, 1, 1, tzinfo=timezone.utc)
END = datetime(2091, 1, 1, tzinfo=timezone.utc)


def instant(day: date, hour: int, zone: ZoneInfo) -> datetime:
    """The first time at which the clocks show 15 minutes past the hour, or the end of the gap that skips it."""
    local = datetime(day.year, day.month, day.day, hour, 15)
    at = min(local.replace(tzinfo=zone, fold=fold).astimezone(timezone.utc) for fold in (0, 1))
    while at.astimezone(zone).replace(tzinfo=None) < local:
        at += timedelta(minutes=15)
    return at


def expected_days(calendar, day_of_month, fields):
    if "business_day" in fields:
        number = fields["business_day"]
        if number > 0:
            return np.busday_offset(MONTHS.astype("datetime64[D]"), number - 1, "forward", busdaycal=calendar)
        return np.busday_offset((MONTHS + 1).astype("datetime64[D]"), number, "forward", busdaycal=calendar)
    days = np.array([day for day in DAYS if day_of_month in ("*", day.item().day)])
    if fields["on_closed"] == "skip":
        return days[np.is_busday(days, busdaycal=calendar)]
    roll = "forward" if fields["on_closed"] == "next" else "backward"
    return np.busday_offset(days, 0, roll, busdaycal=calendar)


@pytest.mark.parametrize("seed", range(12))
def test_fire_times_equal_those_of_numpy(dtask_scheduler, seed):
    draw = random.Random(seed)
    # Every month keeps 5 business days, because NumPy would count on into the next month.
    weekdays = sorted(draw.sample(range(7), draw.randint(4, 7)))
    holidays = [str(DAYS[first + day]) for first in draw.sample(range(1400), 40) for day in range(draw.randint(1, 4))]
    dates = [{"date": day} for day in holidays]
    stored = {"weekdays": [WEEKDAYS[it] for it in weekdays], "dates": dates, "covers_until": "forever"}
    dtask_scheduler.set_calendar(f"numpy-{seed}", stored)
    calendar = np.busdaycalendar([it in weekdays for it in range(7)], holidays)
    rules = [{"on_closed": it} for it in ("skip", "next", "previous")]
    rules += [{"business_day": draw.randint(1, 5)}, {"business_day": -draw.randint(1, 5)}]
    for fields in rules:
        zone, hour = draw.choice(ZONES), draw.choice([0, 1, 2, 9, 23])
        day_of_month = "*" if "business_day" in fields else draw.choice(["*", draw.randint(1, 31)])
        times = {instant(day.item(), hour, ZoneInfo(zone)) for day in expected_days(calendar, day_of_month, fields)}
        query = {"expr": f"15 {hour} {day_of_month} * *", "timezone": zone, "calendars": f"numpy-{seed}", **fields}
        query |= {"from": "2088-11-01T00:00:00Z", "count": 800 if day_of_month == "*" and "on_closed" in fields else 40}
        with urlopen(f"http://{dtask_scheduler.http}/v1/cron?{urlencode(query)}", timeout=60) as response:
            fires = json.load(response)["fires"]
        listed = [datetime.fromisoformat(fire["at"].replace("Z", "+00:00")) for fire in fires if fire.get("at")]
        assert [at for at in listed if START <= at < END] == sorted(at for at in times if START <= at < END), query
