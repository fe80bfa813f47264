"""Fills a cluster with sleeping durable runs of 10 entries, to measure their memory and their effect on other tasks.

It speaks the worker protocol and writes each journal at once, which is much faster than running the functions.

    python sdk/bench/sleepers.py 127.0.0.1:7100 1000000
"""

import queue
import random
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc

import dtask
from dtask.v1 import worker_pb2 as pb

DAY_MS = 86_400_000
BATCH = 2_000
STEP: dict[str, Any] = {"kind": pb.ENTRY_KIND_STEP, "state": pb.ENTRY_STATE_SUCCEEDED}
JOURNAL = [
    *(pb.JournalEntry(name=f"step-{number}", value=b'{"id":"ch_1234567890"}', **STEP) for number in range(9)),
    pb.JournalEntry(name="pause", kind=pb.ENTRY_KIND_TIMER, state=pb.ENTRY_STATE_PENDING, after_ms=30 * DAY_MS),
]


def submit(address: str, runs: int) -> None:
    with dtask.Client(address) as client:
        while runs > 0:
            try:
                runs -= len(client.submit_many([dtask.call("sleeper").as_durable()] * min(BATCH, runs)))
            except dtask.Busy:
                # The journals fill the history backlog faster than it drains.
                time.sleep(1)


def suspend(address: str, runs: int) -> None:
    outgoing: queue.SimpleQueue[pb.WorkerToLeader] = queue.SimpleQueue()
    hello = pb.WorkerHello(name="sleepers", instance=random.getrandbits(63) + 1, slots=BATCH, kinds=["sleeper"])
    hello.durable = True
    outgoing.put(pb.WorkerToLeader(hello=hello))
    call = grpc.insecure_channel(address).stream_stream(
        "/dtask.v1.WorkerService/Session", pb.WorkerToLeader.SerializeToString, pb.LeaderToWorker.FromString
    )
    frames: Iterator[pb.LeaderToWorker] = call(iter(outgoing.get, None))
    session, beat = next(frames).welcome.session, 0
    for frame in frames:
        # Each attempt ends long before its lease, so a heartbeat only shows that the worker responds.
        reply = pb.WorkerToLeader(session=session)
        if beat < (second := int(time.monotonic())):
            beat = second
            outgoing.put(pb.WorkerToLeader(session=session, heartbeat=pb.WorkerHeartbeat(seq=beat)))
        for it in frame.open.assignments:
            reply.writes.writes.add(token=it.token, sequence=1, entries=JOURNAL)
        for answer in frame.written.writes:
            if answer.error:
                raise SystemExit(answer.error)
            reply.reports.reports.add(token=answer.token, outcome=pb.ATTEMPT_OUTCOME_INTERRUPTED, awaits=["pause"])
        if reply.WhichOneof("frame"):
            outgoing.put(reply)
        runs -= sum(it.last - it.first + 1 for it in frame.acknowledged.ranges)
        if runs <= 0:
            return


if __name__ == "__main__":
    threading.Thread(target=submit, args=(sys.argv[1], int(sys.argv[2])), daemon=True).start()
    suspend(sys.argv[1], int(sys.argv[2]))
