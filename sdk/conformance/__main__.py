"""`python -m conformance -- COMMAND...`: runs every check against one worker program."""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

from . import checks  # noqa: F401
from .case import CHECKS, Case, Check, Skipped
from .leader import Failed

# Far beyond what any check waits for: one that hangs is a failure of its own.
CHECK_SECONDS_MAX = 90
# A worker can block for seconds while it builds 100,001 tasks, and would lose its lease beside other checks.
RUN_ALONE = {"durable_map_is_written_within_its_limits"}


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    if seeds := range(int(first), int(last or first) + 1):
        return seeds
    raise ValueError(text)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="conformance", description=__doc__)
    parser.add_argument("--list", action="store_true", help="List the checks and exit")
    parser.add_argument(
        "--only", action="append", metavar="WORD", help="Run only checks whose name or rule matches WORD; repeatable"
    )
    parser.add_argument("--jobs", type=int, default=12, help="Number of checks to run in parallel [default: 12]")
    parser.add_argument("--watchdog", action="store_true", help="Require a watchdog to report after the worker exits")
    parser.add_argument(
        "--seeds", type=seed_range, metavar="FIRST[-LAST]", help="Run these random programs instead of the usual ones"
    )
    parser.add_argument("command", nargs="*", metavar="COMMAND", help="Command that starts one worker process")
    return parser.parse_args()


async def run(check: Check, asked: argparse.Namespace, jobs: asyncio.Semaphore) -> str:
    """One check: "passed", "skipped" or "FAILED", printed with what there is to say."""
    async with jobs:
        with tempfile.TemporaryDirectory(prefix="conformance-") as folder:
            case = Case(asked.command, Path(folder), asked.watchdog, asked.seeds)
            begun = time.monotonic()
            said = ""
            try:
                await asyncio.wait_for(check.run(case), CHECK_SECONDS_MAX)
                result = "passed"
            except Skipped as why:
                result, said = "skipped", f": {why}"
            except Failed as why:
                result, said = "FAILED", f": {why}\n    requirement: {check.says}\n{case.worker.last_words()}"
            except Exception as why:
                result, said = "FAILED", f": {type(why).__name__}: {why}\n{case.worker.last_words()}"
            finally:
                await case.end()
    print(f"{result:7} [{check.rule}] {check.name} ({time.monotonic() - begun:.1f} s){said}", flush=True)
    return result


async def main() -> int:
    asked = arguments()
    words = asked.only or [""]
    chosen = [check for check in CHECKS if any(word in check.name or word == check.rule for word in words)]
    if asked.list:
        for check in chosen:
            print(f"[{check.rule}] {check.name}: {check.says}")
        return 0
    if not asked.command or not chosen:
        print("usage: python -m conformance [--only WORD] -- COMMAND...", file=sys.stderr)
        return 2
    jobs = asyncio.Semaphore(asked.jobs)
    # Those that wait for a lease take longest: they begin.
    chosen.sort(key=lambda check: check.rule != "3")
    results = await asyncio.gather(*(run(check, asked, jobs) for check in chosen if check.name not in RUN_ALONE))
    results += [await run(check, asked, jobs) for check in chosen if check.name in RUN_ALONE]
    counts = {name: results.count(name) for name in ("passed", "FAILED", "skipped")}
    print(", ".join(f"{count} {name.lower()}" for name, count in counts.items()))
    return 1 if counts["FAILED"] else 0


sys.exit(asyncio.run(main()))
