"""For tests of your tasks: `run` does what a worker would, without a scheduler; `Scheduler` is a real one to throw away."""

from dtask.testing.attempts import Ended, run, run_async
from dtask.testing.cluster import capture, inline
from dtask.testing.exploration import Exploration, Scenario, explore
from dtask.testing.faults import ExploreError
from dtask.testing.runner import InlineError, Recorded
from dtask.testing.scheduler import Scheduler

__all__ = [
    "Ended", "InlineError", "Recorded", "Scheduler", "capture", "inline", "run", "run_async",
    "Exploration", "ExploreError", "Scenario", "explore",
]  # fmt: skip
