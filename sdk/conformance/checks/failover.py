"""A worker leaves a leader that has gone silent, and stays with one that is only idle."""

import asyncio
import time

from ..case import Case, check, must, must_end
from ..relay import Relay

# The time that the documentation promises, and an allowance for a busy machine.
SILENCE, SLACK = 2, 1.5
# The period of a real leader. A worker cannot notice the silence in time by these heartbeats alone.
HEARTBEAT_MS = 3_000


@check("failover")
async def silent_leader_is_left_within_2_seconds(it: Case) -> None:
    """A worker keeps an idle session, and reaches the next node within 2 s after its leader is frozen."""
    first, second = await it.leader(), await it.leader()
    async with Relay(first.address) as relay:
        session = await it.start(first, environment={"DTASK_SERVER": f"{relay.address},{second.address}"})
        await session.welcome(heartbeat_ms=HEARTBEAT_MS)
        trace = it.trace()
        token = await session.open("sleep", trace.payload(40))
        await trace.starts()
        # By then, a gRPC library that limits the pings of an idle connection has stopped sending them.
        await session.next_heartbeat()
        await session.next_heartbeat()
        await asyncio.sleep(0.1)
        relay.is_frozen, frozen_at = True, time.monotonic()
        session = await second.welcomed()
        took = session.frames[0][0] - frozen_at
        must(took >= 0, "the worker left a leader that was responding")
        must(took <= SILENCE + SLACK, f"the worker reached the next node after {took:.1f} s; expected {SILENCE} s")
        must(token in session.hello.tokens, "the Hello does not list the running attempt's token")
        must_end(await session.report(await session.open("echo", 1)), "succeeded")
        await trace.must_live("after the change of leader")
