"""Programs whose stored data each release records, so that later releases can show that they read it.

Each module has a `record` function, which `python -m recorded` calls with a release's SDK and binary. The result is
`COMMIT.tar.xz`, and test_recorded.py continues from it with the current SDK and binary.

The archives refer to the modules' task types, step names, classes and arguments, so do not change those. The node's
clock starts at `START` both times, so no timer or retention period passes between a recording and a test.
"""

from datetime import datetime, timedelta, timezone

START = datetime(2026, 1, 5, tzinfo=timezone.utc)
LATER = START + timedelta(hours=1)
"""Unfinished work is due by this time."""
LARGE = "large " * 12_000
"""A value that goes to the store."""
