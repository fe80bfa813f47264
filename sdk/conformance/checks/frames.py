"""The frames of a session, and which attempts are started (rule 1)."""

import json
import time

from .. import protocol as p
from ..case import Case, check, must, must_end
from ..subject import SLOTS


@check("frames")
async def hello_introduces_the_worker(it: Case) -> None:
    """The first Hello carries the name, instance, slots, task types and lease, and no session id or tokens."""
    _, session = await it.begin("echo", "fail", "sleep", "stubborn")
    hello = session.hello
    must(session.frames[0][1].session == 0, "the Hello frame carries a session id")
    must(hello.name == it.worker.name, f"the name is {hello.name!r}; expected DTASK_NAME")
    must(hello.instance != 0, "the instance is zero")
    must(hello.slots == SLOTS, f"slots is {hello.slots}; expected DTASK_SLOTS")
    must(hello.lease_ms == 15_000, f"lease_ms is {hello.lease_ms}; expected DTASK_LEASE")
    must(not hello.tokens and not hello.draining, "the Hello of a new worker lists tokens or sets draining")


@check("frames")
async def results_and_failures_are_reported(it: Case) -> None:
    """The worker reports a result unchanged, with start and finish times, and a failure with its error message."""
    _, session = await it.begin("echo", "fail")
    value = {"text": "grüße, 你好", "list": [1, 2.5, None, True], "nested": {"a": {"b": []}}}
    report = await session.report(await session.open("echo", value))
    must_end(report, "succeeded")
    must(json.loads(report.output) == value, f"the result is {report.output!r}")
    must(report.started_at_us <= report.finished_at_us, "finished_at_us is earlier than started_at_us")
    must(abs(report.finished_at_us / 1e6 - time.time()) < 60, "finished_at_us is not close to the current time")
    report = await session.report(await session.open("fail", {"error": "out of paper"}))
    must_end(report, "failed")
    must("out of paper" in report.error + report.tail.decode(), f"the error is {report.error!r}")
    must(not report.not_retryable, "the failure is retryable, but the report sets not_retryable")


@check("frames")
async def failure_for_good_is_not_retryable(it: Case) -> None:
    """A handler can mark its failure as non-retryable."""
    _, session = await it.begin("fail_for_good")
    report = await session.report(await session.open("fail_for_good", {"error": "no such address"}))
    must_end(report, "failed")
    must(report.not_retryable, "the report does not set not_retryable")
    must("no such address" in report.error, f"the error is {report.error!r}")


@check("frames")
async def running_attempts_are_announced(it: Case) -> None:
    """The worker sends Started for a long-running handler, and every frame after the Hello carries the session id."""
    _, session = await it.begin("sleep")
    token = await session.open("sleep", it.trace().payload(1))
    started = await session.until("Started", lambda: session.heard("started"))
    must([one.token for one in started[0].attempts] == [token], "Started lists the wrong token")
    must_end(await session.report(token), "succeeded")
    wrong = [frame.WhichOneof("frame") for _, frame in session.frames[1:] if frame.session != session.id]
    must(not wrong, f"these frames lack the session id: {wrong}")


@check("frames")
async def heartbeats_come_as_often_as_told(it: Case) -> None:
    """The worker sends a heartbeat every heartbeat_ms, with increasing sequence numbers."""
    _, session = await it.begin()
    await session.until("8 heartbeats, 500 ms apart,", lambda: len(session.heard("heartbeat")) >= 8, within=7)
    numbers = [beat.seq for beat in session.heard("heartbeat")]
    must(numbers == sorted(set(numbers)), f"the sequence numbers do not increase: {numbers}")


@check("frames")
async def not_leader_is_followed(it: Case) -> None:
    """After NotLeader, the worker connects to the leader that it names, or retries if it names none."""
    follower, leader = await it.leader(), await it.leader()
    first = await it.start(follower)
    await first.say(not_leader=p.SessionNotLeader())
    first.end()
    second = await follower.session()
    await second.say(not_leader=p.SessionNotLeader(leader_id=2, leader=leader.address))
    second.end()
    session = await leader.welcomed()
    must(session.hello.instance == first.hello.instance, "the instance changed between connections")
    must_end(await session.report(await session.open("echo", 1)), "succeeded")


@check("frames")
async def every_server_is_tried(it: Case) -> None:
    """The worker moves on to the next address when a node refuses connections or never responds."""
    gone, silent, leader = await it.leader(), await it.leader(), await it.leader()
    await gone.stop()
    await it.start(leader, gone, silent)
    await silent.session(within=0.1)


@check("frames")
async def refusal_ends_the_process(it: Case) -> None:
    """After Refused, the worker exits with a non-zero status."""
    leader = await it.leader()
    session = await it.start(leader)
    await session.say(refused=p.SessionRefused(reason="this worker name is not allowed"))
    must(await it.worker.exit_code(10) != 0, "the worker exited with status 0")


@check("frames")
async def output_is_kept_and_followed(it: Case) -> None:
    """After Follow, the worker streams the handler's output, and the report contains its tail."""
    _, session = await it.begin("print")
    token = await session.open("print", {"lines": ["first", "second"], "seconds": 4})
    await session.until("Started", lambda: session.heard("started"))
    await session.say(follow=p.SessionFollow(token=token, offset=0))
    def read() -> bytes:
        return b"".join(piece.data for piece in session.heard("output") if piece.token == token)
    await session.until("live output", lambda: b"first\nsecond\n" in read(), within=3.5)
    must(token not in session.reports, "the output arrived only after the attempt had finished")
    report = await session.report(token)
    must(b"first\nsecond\n" in report.tail, f"the report's tail is {report.tail!r}")
    await session.until("the end of the output", lambda: session.heard("output")[-1].end)


@check("1")
async def token_starts_at_most_once(it: Case) -> None:
    """Opening a token again does not start its handler again, whether the attempt is running or finished."""
    leader, session = await it.begin("sleep")
    trace = it.trace()
    token = await session.open("sleep", trace.payload(1))
    await trace.starts()
    await session.open("sleep", trace.payload(1), token)
    must_end(await session.report(token), "succeeded")
    await session.next_heartbeat()
    await session.open("sleep", trace.payload(1), token)
    session.end()
    session = await leader.welcomed()
    await session.open("sleep", trace.payload(1), token)
    await session.report(await session.open("echo", "after it"))
    must(trace.text.count("s") == 1, f"the handler started {trace.text.count('s')} times")


@check("1")
async def slots_are_never_exceeded(it: Case) -> None:
    """An attempt for which no slot is free is not started and is immediately reported as INTERRUPTED."""
    _, session = await it.begin("sleep")
    traces = [it.trace() for _ in range(SLOTS + 2)]
    tokens = [await session.open("sleep", trace.payload(3)) for trace in traces]
    for token in tokens[SLOTS:]:
        must_end(await session.report(token, within=2), "interrupted")
    for token in tokens[:SLOTS]:
        must_end(await session.report(token, within=8), "succeeded")
    must(not any(trace.text for trace in traces[SLOTS:]), "the worker started more attempts than it has slots")
    must_end(await session.report(await session.open("echo", 1)), "succeeded")
