"""A handler affects only its own attempt, and the rules also hold for a worker that is PID 1 of a container."""

import asyncio
import signal

from .. import namespace
from ..case import Case, Skipped, check, must, must_end
from ..leader import Session
from ..subject import Trace
from . import leases

UNUSUAL_FAILURES = 12


async def start_bystander(it: Case, *kinds: str) -> tuple[Session, Trace]:
    _, session = await it.begin("sleep", "echo", *kinds)
    trace = it.trace()
    await session.open("sleep", trace.payload(80))
    await trace.starts()
    return session, trace


async def must_be_unaffected(session: Session, bystander: Trace) -> None:
    must_end(await session.report(await session.open("echo", 1)), "succeeded")
    await bystander.must_live("in another attempt")
    must(not session.heard("draining"), "the worker started to drain")


@check("containment")
async def unusual_failure_affects_only_its_attempt(it: Case) -> None:
    """Whatever a handler throws, its attempt fails with an error text and other attempts continue."""
    session, bystander = await start_bystander(it, "throw")
    for index in range(UNUSUAL_FAILURES):
        report = await session.report(await session.open("throw", {"index": index}), within=10)
        must_end(report, "failed")
        must(report.error, f"the failure with index {index} has no error text")
    await must_be_unaffected(session, bystander)


@check("containment")
async def handler_can_start_and_kill_a_child(it: Case) -> None:
    """SIGTERM ends a handler's child process, and affects neither the worker nor other attempts."""
    session, bystander = await start_bystander(it, "spawn")
    report = await session.report(await session.open("spawn"), within=10)
    must_end(report, "succeeded")
    must(report.output.strip() == b"true", "SIGTERM did not end the child process")
    await must_be_unaffected(session, bystander)


async def as_pid_1(it: Case) -> None:
    try:
        it.worker.launcher = await asyncio.to_thread(namespace.launcher)
    except namespace.Unavailable as error:
        raise Skipped(str(error)) from None


@check("3")
async def blocked_pid_1_has_no_living_handlers(it: Case) -> None:
    """As PID 1, which ignores SIGKILL from its own namespace, a blocked worker is still killed in time."""
    await as_pid_1(it)
    await leases.blocked_worker_has_no_living_handlers(it)


@check("3")
async def frozen_pid_1_has_no_living_handlers(it: Case) -> None:
    """If SIGSTOP freezes PID 1, handlers stop before their leases expire and do not resume after SIGCONT."""
    await as_pid_1(it)
    session, trace, _ = await leases.begin(it, "stubborn")
    # PID 1 may be only the parent of the process that sends the heartbeats.
    await leases.fall_silent(it, session)
    it.worker.signal(signal.SIGSTOP)
    await leases.until(session, leases.DEAD + leases.SLACK)
    await trace.must_be_dead(f"{leases.DEAD} s after the last answered heartbeat")
    it.worker.signal(signal.SIGCONT)
    await trace.must_be_dead("after SIGCONT")


@check("leaving")
async def pid_1_drains_on_sigterm(it: Case) -> None:
    """As PID 1, which receives only the signals that it handles, a worker drains on SIGTERM and exits with status 0."""
    await as_pid_1(it)
    session, _, token = await leases.begin(it, "sleep")
    it.worker.signal(signal.SIGTERM)
    must_end(await session.report(token, within=8), "interrupted")
    status = await it.worker.exit_code(10)
    must(status == 0, f"the exit status is {status}")
