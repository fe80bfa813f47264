"""A worker at work: it brings session, attempts, handlers and watchdog together, until it has drained."""

from __future__ import annotations

import asyncio
import logging
import secrets
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence

from dtask import clock
from dtask.errors import STORE_ADVICE
from dtask.task import Ending, Signature
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease, spawned
from dtask.worker.attempts import NEVER, RESULT_BYTES_MAX, Attempt, Attempts, describe
from dtask.worker.config import Config
from dtask.worker.guard import Guard
from dtask.worker.handlers import Handlers
from dtask.worker.pool.pool import Pool
from dtask.worker.pool.settings import Settings
from dtask.worker.pool.source import AppSource
from dtask.worker.route import Rejections, Route
from dtask.worker.session import NotAdmitted, NotLeader, Parted, Refused, Session, Timeouts
from dtask.worker.stall import StallDetector
from dtask.worker.writes import Writes

log = logging.getLogger("dtask.worker")

# How long a drained worker waits for its last results to be acknowledged.
FAREWELL_WAIT = 10.0
# How long an idle worker gives nodes that reject its access token to catch up. A busy one gives them its lease.
REJECTED_WAIT = 20.0
REPORTS_PER_FRAME = 1_000
# A frame of reports is cut at this size, so that heartbeats fit in between.
REPORT_BYTES_PER_FRAME = 256 << 10
# Time is looked at this often, and at each frame; live output leaves as often.
TICK = 0.05
# The shortest time between two progress frames.
PROGRESS_PERIOD = 0.25
# When the loop stands still for so long, its owner should know: no heartbeat leaves meanwhile.
BLOCKED = 2.0
# After the drain timeout a handler gets its grace period and 2 s to die of the kill. Then it counts as stuck.
STUCK_AFTER = lease.STOP_GRACE + 2.0
# A worker that cannot start over waits this much longer for stuck work, because its exit ends a whole program.
EXIT_DELAY = 50.0


_LEAVING = (w.ATTEMPT_OUTCOME_INTERRUPTED, "the worker is shutting down")
_DEAD = (w.ATTEMPT_OUTCOME_LOST, "the worker process died, along with all of its handlers")
_FAILURES = {
    w.ATTEMPT_OUTCOME_FAILED: "failed",
    w.ATTEMPT_OUTCOME_TIMED_OUT: "timed out",
    w.ATTEMPT_OUTCOME_LOST: "was lost",
}


class Host:
    """One life of a worker."""

    def __init__(
        self,
        config: Config,
        kinds: Sequence[str],
        tasks: Mapping[str, Signature],
        *,
        pool: tuple[Settings, AppSource] | None = None,
        replace: Callable[[], None] | None = None,
        heir_of: int = 0,
        exit_reports: Sequence[w.AttemptReport] = (),
    ) -> None:
        """With `heir_of`, the instance of a dead worker, it delivers `exit_reports` and reports the rest as lost.

        `replace` is called instead of exiting, if only the end of the process can stop a handler.
        """
        self._replace = replace
        self._exit_reports = exit_reports
        self.instance = heir_of or secrets.randbits(63) | 1
        self._heir = bool(heir_of)
        self._config = config
        self._kinds, self._tasks = kinds, tasks
        self._writes = Writes(self._wake)
        self._handlers = Handlers(tasks, self.finish, self._writes.commit)
        self._attempts = Attempts(config.slots, lease.Fence.of(config.lease), self)
        self._guard = Guard(config.will(self.instance, kinds))
        self._pool = Pool(*pool, self._guard, self) if pool else None
        self._route = Route(config.access.servers)
        self._rejections = Rejections(config.access.servers)
        self._session: Session | None = None
        self._seq = 0
        self._followed: dict[int, Attempt] = {}
        self._saves: list[w.WorkerSave] = []
        self._progress: list[w.AttemptProgress] = []
        self._progress_at = 0.0
        self._announce = False
        """Started frames leave once a tick, so that most short attempts send only their report."""
        # A shutdown on its way.
        self.draining = self._heir
        self._interrupt_at = NEVER
        self._stuck_at = NEVER
        self.exit_if_stuck = False
        """Whether the process exits when a handler outlasts the drain timeout and cannot be killed."""
        self.resumes = True
        """Whether nobody has asked for a drain. The worker then works again after one that it has begun by itself."""
        self._has_stuck_work = False
        self._marker = 0
        """The heartbeat sent behind Draining: its answer says that the leader has read that."""
        self._heard = False
        self._farewell_at = NEVER

    # What `Attempts` asks for; the watchdog hears first of what is to start.

    def start(self, attempt: Attempt) -> None:
        if not self._guard.told:
            self._guard.tell(attempt.lease_from + self._attempts.fence.guard)
        self._runner(attempt).start(attempt)

    def ask(self, attempt: Attempt) -> None:
        self._runner(attempt).ask(attempt)

    def kill(self, attempt: Attempt) -> None:
        if attempt.kills == 2 and not attempt.fenced and attempt.spawned:
            log.warning(
                "%s did not stop when asked: it is blocked in a call or catches dtask.Cancelled. "
                "If it is still running %.0f s after the request, the worker process has to end; "
                "set a timeout on blocking calls",
                describe(attempt),
                spawned.STUCK_AFTER + (0 if self._replace else EXIT_DELAY),
            )
        self._runner(attempt).kill(attempt)

    def _runner(self, attempt: Attempt) -> Handlers | Pool:
        pool, it = self._pool, attempt.assignment
        # `Handlers` fails a refused attempt without running it.
        return pool if pool and it.kind in pool.kinds and not self._handlers.refusal(it) else self._handlers

    def begin(self, attempt: Attempt) -> bool:
        """Called by the pool when a waiting attempt gets a child."""
        return self._attempts.begin(lease.now(), clock.time_us(), attempt)

    def die(self, attempt: Attempt) -> None:
        try:
            reports = self._attempts.exit_reports(clock.time_us())
            self._guard.hand_over(report.SerializeToString() for report in reports)
        finally:
            self._handlers.die(attempt, self._replace if self.resumes else None)

    async def run(self) -> None:
        """Works until it has drained. Refused when the cluster does not want it."""
        if not self._heir:
            self._guard.start()
        ticking = asyncio.create_task(self._tick())
        connecting = asyncio.create_task(self._connect())
        try:
            await asyncio.wait({ticking, connecting}, return_when=asyncio.FIRST_COMPLETED)
            for task in (ticking, connecting):
                if task.done():
                    task.result()
        finally:
            for task in (ticking, connecting):
                task.cancel()
            await asyncio.gather(ticking, connecting, return_exceptions=True)
            await self._clear()
        if self._pool and self._pool.error:
            raise self._pool.error

    def drain(self, within: float) -> None:
        """Takes nothing new; what still runs after so many seconds is handed back."""
        self._interrupt_at = min(self._interrupt_at, lease.now() + within)
        self.draining, self.resumes = True, False
        self._wake()

    def _check_stuck(self, now: float) -> None:
        """Empties the process if it holds work that cannot be stopped, so that its end harms no other task."""
        running = self._attempts.running.values()
        since = now - (0 if self._replace else EXIT_DELAY)
        # The leader renews a stopped attempt's lease again once the worker drains, so that must come first.
        renewed = now + lease.STOP_GRACE - self._attempts.fence.ask
        stuck = [
            it
            for it in running
            if it.spawned
            and (
                since >= it.spawned.stuck_at
                or (it.forgotten and it.kills > 1 and not it.is_urgent and renewed >= it.lease_from)
            )
        ]
        if stuck and not self._has_stuck_work:
            log.error(
                "%s has work that cannot be stopped; the worker lets at-most-once tasks finish, "
                "requeues the others, and then ends its process. Start work that tasks share under dtask.shared()",
                describe(stuck[0]),
            )
            self._has_stuck_work = self.draining = True
            self._wake()
        if self._has_stuck_work and not any(self.is_at_most_once(it) for it in running if it not in stuck):
            self._interrupt_at, self.exit_if_stuck = lease.now(), True

    def is_at_most_once(self, attempt: Attempt) -> bool:
        """Whether the task was submitted that way, or its function is declared so."""
        signature = self._tasks.get(attempt.assignment.kind)
        return attempt.assignment.at_most_once or (signature is not None and signature.is_at_most_once)

    async def _clear(self) -> None:
        """Ends what still runs when somebody has given the worker up."""
        self._attempts.stop_all(lease.now())
        until = lease.now() + lease.STOP_GRACE + 1
        while self._attempts.running and lease.now() < until:
            await asyncio.sleep(TICK)
            self._attempts.expire(lease.now())
        if self._pool:
            await self._pool.close()
        # Otherwise the watchdog stays, and ends the process with the first lease.
        if not self._attempts.running:
            self._guard.tell(NEVER)
            self._guard.stop()

    @property
    def unacknowledged(self) -> int:
        return len(self._attempts.ended_)

    async def _connect(self) -> None:
        # The worker offers no slot before it can fill it.
        if self._pool:
            await self._pool.open()
        timeouts = Timeouts()
        while True:
            session = Session(self._config.access, self._route.server(), timeouts)
            try:
                await self._converse(session)
            except NotAdmitted as error:
                is_news = session.server not in self._rejections.since
                patience = self._config.lease if self._attempts.tokens() else REJECTED_WAIT
                if self._rejections.is_final(session.server, lease.now(), patience):
                    raise Refused(*error.args) from None
                if is_news:
                    log.warning("%s rejected this worker, which keeps trying all nodes: %s", session.server, error)
                wait = self._route.failed(session.server)
            except NotLeader as error:
                self._rejections.accepted(session.server)
                wait = self._route.redirected(error.leader)
            except Parted as error:
                level = logging.WARNING if self._session is session else logging.DEBUG
                log.log(level, "not connected to %s: %s", session.server, error)
                wait = self._route.failed(session.server)
            finally:
                self._session = None
                self._marker = 0
                self._saves.clear()
                self._progress = []
                for token in list(self._followed):
                    self._unfollow(token)
                await session.close()
            await asyncio.sleep(wait)

    async def _converse(self, session: Session) -> None:
        welcome = await session.greet(self._hello)
        attempts, now = self._attempts, lease.now()
        attempts.expire(now)
        # The Hello named everything that is held: nothing is opened between it and the Welcome.
        attempts.extend(now, session.answered, sys.maxsize, welcome.extends)
        attempts.joined(lease.Fence.of(min(welcome.lease_ttl_ms / 1000, self._config.lease)))
        self._writes.joined(welcome.extends)
        # The leader does not resend an attempt whose lease it has stopped extending, so these go out unasked.
        attempts.adopt(self._exit_reports, self._seq + 1)
        self._guard.tell(attempts.guarded_until())
        self._session = session
        self._route.joined()
        self._rejections.joined()
        log.info("connected to the leader at %s", session.server)
        session.wake()
        tasks = [asyncio.create_task(session.speak(self._frames)), asyncio.create_task(session.listen(self._hear))]
        try:
            while True:
                done, _ = await asyncio.wait(tasks, timeout=TICK, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
                session.tick()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def _hello(self) -> w.WorkerHello:
        config = self._config
        return w.WorkerHello(
            name=config.name,
            instance=self.instance,
            slots=config.slots,
            kinds=self._kinds,
            queues=config.queues,
            labels=config.labels,
            tokens=sorted(self._attempts.tokens()),
            draining=self.draining,
            lease_ms=round(config.lease * 1000),
            durable=True,
            reads_key_run=True,
            app=config.app,
        )

    def _hear(self, frame: w.LeaderToWorker) -> None:
        session, attempts, now = self._session, self._attempts, lease.now()
        assert session is not None
        # Time comes first: after a pause a lease is over before the frame that would have extended it is read.
        attempts.expire(now)
        kind = frame.WhichOneof("frame")
        if kind == "open":
            now_us = clock.time_us()
            refusal = (_DEAD if self._heir else _LEAVING) if self.draining else None
            for assignment in frame.open.assignments:
                attempts.open(now, now_us, assignment, session.answered, self._seq + 1, refusal)
            if attempts.unsent:
                session.wake()
        elif kind == "written":
            self._writes.answered(frame.written.writes)
        elif kind == "acknowledged":
            attempts.acknowledged([(span.first, span.last) for span in frame.acknowledged.ranges])
        elif kind == "renewed" and frame.renewed.dismissed:
            log.info("drain requested by the cluster; finishing running attempts before exiting")
            self.drain(NEVER)
        elif kind == "renewed":
            sent = session.renewed(frame.renewed.seq)
            if sent is not None:
                attempts.extend(now, sent, frame.renewed.seq, frame.renewed.extends)
                self._guard.tell(attempts.guarded_until())
                self._heard |= 0 < self._marker <= frame.renewed.seq
        elif kind == "stop":
            attempts.stop(now, frame.stop.token, frame.stop.reason)
            attempts.expire(now)
        elif kind == "follow":
            if attempt := attempts.running.get(frame.follow.token):
                attempt.write("")
                attempt.output.reader = frame.follow.offset  # type: ignore[union-attr]
                self._followed[attempt.token] = attempt
        elif kind == "unfollow":
            self._unfollow(frame.unfollow.token)
        elif kind == "not_leader":
            raise NotLeader(frame.not_leader.leader)
        elif kind != "taken":
            raise Parted(f"the node sent an unknown message type: {kind}")

    def _unfollow(self, token: int) -> None:
        attempt = self._followed.pop(token, None)
        if attempt is not None and attempt.output is not None:
            attempt.output.reader = None

    def finish(self, attempt: Attempt, ending: Ending) -> None:
        """Called by a runner when a handler has returned or is dead."""
        if report := self._attempts.ended(attempt, ending, clock.time_us()):
            _log_failure(attempt, report, ending)
        if not self._attempts.running and self._guard.told and self._guard.told < lease.now() + 2:
            self._guard.tell(NEVER)
        self._wake()

    def _wake(self) -> None:
        if self._session is not None:
            self._session.wake()

    def _frames(self, beat: bool) -> Iterator[w.WorkerToLeader]:
        session, attempts = self._session, self._attempts
        assert session is not None
        if self.draining and not self._heard and not self._marker:
            yield w.WorkerToLeader(session=session.id, draining=w.WorkerDraining())
            self._marker, beat = self._seq + 1, True
        if self._announce:
            self._announce = False
            fresh = [one for one in attempts.started if one.token in attempts.running]
            attempts.started = []
            if fresh:
                started = [w.StartedAttempt(token=one.token, started_at_us=one.started_us) for one in fresh]
                yield w.WorkerToLeader(session=session.id, started=w.WorkerStarted(attempts=started))
        yield from self._output(session.id)
        while attempts.unsent and not session.uplink.is_full:
            reports: list[w.AttemptReport] = []
            size = 0
            while attempts.unsent and len(reports) < REPORTS_PER_FRAME and size < REPORT_BYTES_PER_FRAME:
                report = attempts.unsent.pop(next(iter(attempts.unsent)))
                reports.append(report)
                size += len(report.output) + len(report.tail) + report.progress.ByteSize()
            yield w.WorkerToLeader(session=session.id, reports=w.WorkerReports(reports=reports))
        while self._writes.unsent and not session.uplink.is_full:
            yield w.WorkerToLeader(session=session.id, writes=self._writes.take_frame())
        while self._saves:
            yield w.WorkerToLeader(session=session.id, save=self._saves.pop(0))
        news, self._progress = [it for it in self._progress if it.token in attempts.running], []
        if news:
            self._progress_at = lease.now() + PROGRESS_PERIOD
            yield w.WorkerToLeader(session=session.id, progress=w.WorkerProgress(attempts=news))
        if beat or session.uplink.needs_heartbeat:
            self._seq += 1
            session.beats(self._seq)
            tokens = sorted(attempts.tokens())
            yield w.WorkerToLeader(session=session.id, heartbeat=w.WorkerHeartbeat(seq=self._seq, tokens=tokens))

    def _output(self, session: int) -> Iterator[w.WorkerToLeader]:
        for token, attempt in list(self._followed.items()):
            ended = token not in self._attempts.running
            output = attempt.output
            assert output is not None
            while piece := output.next_piece():
                yield w.WorkerToLeader(session=session, output=w.WorkerOutput(token=token, offset=piece[0], data=piece[1]))
            if ended:
                end = w.WorkerOutput(token=token, offset=output.written, end=True)
                yield w.WorkerToLeader(session=session, output=end)
                self._followed.pop(token, None)

    async def _tick(self) -> None:
        """Looks at time, also while there is no leader; returns once the worker has drained."""
        now = told_at = lease.now()
        stall = StallDetector(self._config.slots)
        while not self._is_done():
            before = now
            await asyncio.sleep(TICK)
            now = lease.now()
            if now - before > BLOCKED:
                log.warning(
                    "the event loop was blocked for %.1f s; move blocking code to a regular (non-async) task function",
                    now - before,
                )
            self._attempts.expire(now)
            stall.check(now, self._attempts.running)
            if now >= self._interrupt_at:
                self._interrupt_at = NEVER
                self._stuck_at = min(self._stuck_at, now + STUCK_AFTER)
                self._attempts.stop_all(now)
            if self.exit_if_stuck and now >= self._stuck_at and self._attempts.running:
                self.die(next(iter(self._attempts.running.values())))
            if self._session is not None:
                self._saves += self._attempts.take_saves(now)
                if now >= self._progress_at and not self._progress and not self._session.uplink.is_full:
                    self._progress = self._attempts.take_progress(now)
            self._announce = bool(self._attempts.started)
            if self._followed or self._saves or self._progress or self._announce:
                self._wake()
            if self._guard.told and now > told_at + 1:
                told_at = now
                self._check_stuck(now)
                self._guard.tell(self._attempts.guarded_until())

    def _is_done(self) -> bool:
        if not self.draining or self._attempts.running:
            return False
        now = lease.now()
        self._farewell_at = min(self._farewell_at, now + FAREWELL_WAIT)
        if self._session is not None and self._session.uplink.is_full:
            self._farewell_at = now + FAREWELL_WAIT
        # An heir comes to be heard, and has nothing else to do.
        told = self._heard or (self._session is None and not self._heir)
        return now >= self._farewell_at or (told and not self._attempts.ended_)


def _log_failure(attempt: Attempt, report: w.AttemptReport, ending: Ending) -> None:
    if report.outcome in _FAILURES:
        trace = f"\n{ending.traceback.rstrip()}" if ending.traceback else ""
        extra = {"dtask_failure": (attempt.assignment.kind, report.error_class)}
        log.error("%s %s: %s%s", describe(attempt), _FAILURES[report.outcome], report.error, trace, extra=extra)
    elif report.diverged:
        log.error("%s cannot continue: %s", describe(attempt), report.error)
    elif len(report.output) > RESULT_BYTES_MAX:
        problem = f"its result is larger than {RESULT_BYTES_MAX} bytes"
        log.error("%s failed: %s; %s", describe(attempt), problem, STORE_ADVICE)
