//! The leases of open attempts (P7.3, P7.6, P7.8). The leader times each on its monotonic clock,
//! and never ends one earlier than its worker expects.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use crate::id::{InstanceId, RecordRef, Token};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::StopReason;
use crate::state::ProgressRef;
use crate::state::view::ProgressView;
use crate::time::Instant;

/// How long a lease can still be extended after a stop: the worker's grace period, its report and a
/// margin for a slow disk (P7.6).
const STOP_TIMEOUT: Duration = Duration::from_secs(3 * limits::STOP_GRACE.as_secs());
/// The leader's run timeout is only a backstop, so it expires this long after the worker's (P6.4).
const BACKSTOP_SLACK: Duration = limits::STOP_GRACE;
/// A longer gap between steps means that the process was paused (P7.8).
const PAUSE_MIN: Duration = Duration::from_millis(5 * limits::TICK.as_millis() as u64);

/// A worker's time-limited right to run one open attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub instance: InstanceId,
    pub target: RecordRef,
    /// When the leader enforces the run timeout. `None` once it has, or after a stop.
    pub timeout: Option<Instant>,
    /// The worker has reported the result, and its `Close` is pending.
    pub closing: bool,
    /// A `Close` for the expiry is proposed, so the lease cannot be extended.
    lost: bool,
    /// When the attempt was last sent to its worker.
    pub sent: Instant,
    ttl: Duration,
    expires: Instant,
    /// Set by a stop: the time after which the lease is not extended.
    stop_by: Option<Instant>,
    is_terminated: bool,
}

/// The worker that gets a lease, and the duration of that worker's leases.
#[derive(Clone, Copy, Debug)]
pub struct LeaseHolder {
    pub instance: InstanceId,
    pub ttl: Duration,
}

/// The timing of a durable attempt's journal writes.
#[derive(Debug)]
struct Pace {
    latest: Instant,
    longest_gap: Duration,
}

/// A deadline of an attempt that has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptExpiry {
    Lease(Token, RecordRef),
    TimedOut(Token, RecordRef),
}

/// The leases of all open attempts, by fencing token, with their deadlines.
#[derive(Debug, Default)]
pub struct Leases {
    open: BTreeMap<Token, Lease>,
    by_instance: BTreeSet<(InstanceId, Token)>,
    progress: BTreeMap<Token, ProgressView>,
    paces: BTreeMap<Token, Pace>,
    /// The next deadline of each lease. An entry may be too early, or belong to a closed attempt.
    heap: BinaryHeap<Reverse<(Instant, Token)>>,
    last_step: Instant,
}

impl Leases {
    pub fn new(now: Instant) -> Self {
        Self { last_step: now, ..Self::default() }
    }

    /// Records the time of a step. A long gap since the previous one means that this process was
    /// paused and could not hear its workers (P7.8).
    pub fn on_step(&mut self, now: Instant) {
        let gap = now.since(self.last_step);
        self.last_step = now;
        if gap > PAUSE_MIN {
            self.add_gap(gap);
        }
    }

    /// Starts a full lease when an attempt opens. A new leader does so for every open attempt,
    /// whatever was granted before (P7.3).
    pub fn start(
        &mut self,
        now: Instant,
        token: Token,
        target: RecordRef,
        LeaseHolder { instance, ttl }: LeaseHolder,
        run_left: Duration,
    ) {
        let lease = Lease {
            instance,
            target,
            timeout: Some(now + run_left + BACKSTOP_SLACK),
            closing: false,
            lost: false,
            sent: now,
            ttl,
            expires: now + ttl,
            stop_by: None,
            is_terminated: false,
        };
        self.open.insert(token, lease);
        self.by_instance.insert((instance, token));
        self.heap.push(Reverse((lease.next_deadline(), token)));
    }

    /// Renews a lease. Returns `false` if it is over or `instance` does not hold it.
    pub fn extend(&mut self, now: Instant, token: Token, instance: InstanceId) -> bool {
        let Some(lease) = self.open.get_mut(&token) else { return false };
        if lease.instance != instance || lease.is_over(now) {
            return false;
        }
        lease.expires =
            now + if Bug::RenewedLeaseEndsEarly.is_on() { lease.ttl / 2 } else { lease.ttl };
        true
    }

    /// Records a stop, which cancels the run timeout and limits further renewals. A terminated
    /// attempt gets no renewal at all, so its replacement can start when the lease expires,
    /// whatever the worker does.
    pub fn stop(&mut self, now: Instant, token: Token, why: StopReason) {
        let by = match why {
            StopReason::Cancelled | StopReason::TimedOut => now + STOP_TIMEOUT,
            StopReason::Terminated => now,
        };
        if let Some(lease) = self.open.get_mut(&token) {
            lease.timeout = None;
            lease.stop_by = Some(lease.stop_by.map_or(by, |earlier| earlier.min(by)));
            lease.is_terminated |= why == StopReason::Terminated;
        }
    }

    /// Allows one more renewal of the stopped attempts that a draining worker holds, if it runs another.
    /// A worker whose handler ignores a stop must end its process before that lease expires, and
    /// would otherwise cut off the at-most-once attempts beside it. Upholds S137.
    pub fn spare_stopped(&mut self, now: Instant, instance: InstanceId, held: &[Token]) {
        let is_live = |it: &Lease| it.stop_by.is_none() && !it.closing && !it.is_over(now);
        if !self.held_by(instance).any(|(_, lease)| is_live(lease)) {
            return;
        }
        for token in held {
            if let Some(lease) = self.open.get_mut(token)
                && lease.instance == instance
                && !lease.is_terminated
            {
                lease.stop_by = lease.stop_by.map(|by| by.max(now + Duration::from_micros(1)));
            }
        }
    }

    /// Restores a lease whose proposed `Close` was lost.
    pub fn reopen(&mut self, token: Token) {
        if let Some(lease) = self.open.get_mut(&token) {
            lease.closing = false;
            lease.lost = false;
            self.heap.push(Reverse((lease.next_deadline(), token)));
        }
    }

    pub fn close(&mut self, token: Token) -> Option<Lease> {
        let lease = self.open.remove(&token);
        if let Some(lease) = &lease {
            self.by_instance.remove(&(lease.instance, token));
        }
        self.progress.remove(&token);
        self.paces.remove(&token);
        if self.heap.len() > 2 * self.open.len() + 64 {
            self.rebuild();
        }
        lease
    }

    /// Records a journal write, and returns whether another step may not end before the run
    /// timeout: less than a fifth of it is left, or less than 1.5 times the longest step so far.
    pub fn note_write(&mut self, token: Token, run_timeout: Duration) -> bool {
        let Some(&Lease { timeout: Some(end), sent, .. }) = self.open.get(&token) else {
            return false;
        };
        let now = self.last_step;
        let pace =
            self.paces.entry(token).or_insert(Pace { latest: sent, longest_gap: Duration::ZERO });
        *pace = Pace { latest: now, longest_gap: pace.longest_gap.max(now.since(pace.latest)) };
        end < now + BACKSTOP_SLACK + (run_timeout / 5).max(pace.longest_gap * 3 / 2)
    }

    /// Stores an attempt's progress if `instance` holds its lease and has not reported its end.
    pub fn set_progress(&mut self, instance: InstanceId, token: Token, view: ProgressView) {
        if self.open.get(&token).is_some_and(|lease| lease.instance == instance && !lease.closing) {
            self.progress.insert(token, view);
        }
    }

    /// The progress for an attempt's `Close` (S115).
    pub fn final_progress(&self, token: Token) -> Option<ProgressRef<'_>> {
        self.progress.get(&token).map(ProgressRef::of)
    }

    pub fn progress(&self, token: Token) -> Option<&ProgressView> {
        self.progress.get(&token)
    }

    pub fn lease(&self, token: Token) -> Option<&Lease> {
        self.open.get(&token)
    }

    pub fn lease_mut(&mut self, token: Token) -> Option<&mut Lease> {
        self.open.get_mut(&token)
    }

    pub fn iter(&self) -> impl Iterator<Item = (Token, &Lease)> {
        self.open.iter().map(|(token, lease)| (*token, lease))
    }

    /// The leases of one worker, in order of fencing token.
    pub fn held_by(&self, instance: InstanceId) -> impl Iterator<Item = (Token, &Lease)> {
        let own = self.by_instance.range((instance, Token(0))..=(instance, Token(u64::MAX)));
        own.filter_map(|(_, token)| Some((*token, self.open.get(token)?)))
    }

    /// Extends every lease by `gap`, during which this process was paused (P7.8).
    fn add_gap(&mut self, gap: Duration) {
        for lease in self.open.values_mut() {
            lease.expires = lease.expires + gap;
        }
        self.rebuild();
    }

    /// Returns up to `max` passed deadlines. An expired lease is never extended again, and a run
    /// timeout is returned only once.
    pub fn take_expired(&mut self, now: Instant, max: usize) -> Vec<AttemptExpiry> {
        let mut due = Vec::new();
        while due.len() < max {
            let Some(&Reverse((at, token))) = self.heap.peek() else { break };
            if at > now {
                break;
            }
            self.heap.pop();
            let Some(lease) = self.open.get_mut(&token) else { continue };
            if lease.expires <= now {
                // A pending report closes the attempt by itself.
                if !lease.closing && !lease.lost {
                    lease.lost = true;
                    due.push(AttemptExpiry::Lease(token, lease.target));
                }
                continue;
            } else if lease.timeout.is_some_and(|timeout| timeout <= now) {
                lease.timeout = None;
                due.push(AttemptExpiry::TimedOut(token, lease.target));
            }
            self.heap.push(Reverse((lease.next_deadline().max(now + limits::TICK), token)));
        }
        due
    }

    /// When to call [`Leases::take_expired`] next. The time may be too early.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.heap.peek().map(|Reverse((at, _))| *at)
    }

    fn rebuild(&mut self) {
        self.heap = self
            .open
            .iter()
            .map(|(token, lease)| Reverse((lease.next_deadline(), *token)))
            .collect();
    }
}

impl Lease {
    /// Whether the lease can no longer be extended.
    // Upholds S11: an expired lease is lost even while its `Close` is in flight.
    pub fn is_over(&self, now: Instant) -> bool {
        self.lost || self.expires <= now || self.stop_by.is_some_and(|by| by <= now)
    }

    fn next_deadline(&self) -> Instant {
        self.timeout.map_or(self.expires, |timeout| timeout.min(self.expires))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Serial, Slot};

    const TTL: Duration = Duration::from_secs(15);
    const HOLDER: LeaseHolder = LeaseHolder { instance: WORKER, ttl: TTL };
    const HOUR: Duration = Duration::from_secs(3_600);
    const WORKER: InstanceId = InstanceId(7);
    const TARGET: RecordRef = RecordRef { slot: Slot(1), serial: Serial(1) };

    fn at(seconds: u64) -> Instant {
        Instant::from_micros(seconds * 1_000_000)
    }

    fn one_lease() -> Leases {
        let mut leases = Leases::default();
        leases.start(at(0), Token(1), TARGET, HOLDER, HOUR);
        leases
    }

    #[test]
    fn silent_worker_loses_its_attempt_after_a_full_ttl() {
        let mut leases = one_lease();
        assert!(leases.take_expired(at(14), 10).is_empty());
        assert_eq!(leases.take_expired(at(15), 10), [AttemptExpiry::Lease(Token(1), TARGET)]);
    }

    #[test]
    fn renewed_lease_lasts_a_full_ttl_from_the_renewal() {
        let mut leases = one_lease();
        assert!(leases.extend(at(10), Token(1), WORKER));
        assert!(leases.take_expired(at(24), 10).is_empty());
        assert_eq!(leases.take_expired(at(25), 10), [AttemptExpiry::Lease(Token(1), TARGET)]);
    }

    #[test]
    fn timeout_is_near_after_four_fifths_or_if_a_long_step_may_not_fit() {
        let first_near = |step: u64| {
            let mut leases = one_lease();
            (1..).map(|count| count * step).find(|seconds| {
                leases.on_step(at(*seconds));
                leases.note_write(Token(1), HOUR)
            })
        };
        assert_eq!([10, 1_100].map(first_near), [Some(2_890), Some(2_200)]);
    }

    #[test]
    fn ended_lease_is_not_extended() {
        let mut leases = one_lease();
        leases.take_expired(at(15), 10);
        assert!(!leases.extend(at(15), Token(1), WORKER));
    }

    #[test]
    fn another_instance_extends_nothing() {
        assert!(!one_lease().extend(at(1), Token(1), InstanceId(8)));
    }

    #[test]
    fn worker_holds_only_its_own_open_leases() {
        let mut leases = one_lease();
        let other = LeaseHolder { instance: InstanceId(8), ttl: TTL };
        leases.start(at(0), Token(2), TARGET, other, HOUR);
        leases.start(at(0), Token(3), TARGET, HOLDER, HOUR);
        leases.start(at(0), Token(4), TARGET, HOLDER, HOUR);
        leases.close(Token(3));
        let held: Vec<Token> = leases.held_by(WORKER).map(|(token, _)| token).collect();
        assert_eq!((held, leases.by_instance.len()), ([Token(1), Token(4)].into(), 3));
    }

    #[test]
    fn gap_between_turns_is_added_to_every_lease() {
        let mut leases = one_lease();
        leases.add_gap(Duration::from_secs(20));
        assert!(leases.take_expired(at(34), 10).is_empty());
        assert_eq!(leases.take_expired(at(35), 10).len(), 1);
    }

    #[test]
    fn stopped_attempt_is_extended_only_for_the_grace() {
        let mut leases = one_lease();
        leases.stop(at(1), Token(1), StopReason::Cancelled);
        assert!(leases.extend(at(10), Token(1), WORKER));
        assert!(!leases.extend(at(16), Token(1), WORKER));
    }

    #[test]
    fn only_a_held_attempt_that_is_not_terminated_is_spared() {
        let mut leases = one_lease();
        for (token, why) in
            [(2, StopReason::TimedOut), (3, StopReason::TimedOut), (4, StopReason::Terminated)]
        {
            leases.start(at(10), Token(token), TARGET, HOLDER, HOUR);
            leases.stop(at(1), Token(token), why);
        }
        assert!(leases.extend(at(10), Token(1), WORKER));
        leases.spare_stopped(at(20), WORKER, &[Token(2), Token(4)]);
        let renewed = [2, 3, 4].map(|token| leases.extend(at(20), Token(token), WORKER));
        assert_eq!(renewed, [true, false, false]);
    }

    #[test]
    fn terminated_attempt_is_not_renewed() {
        let mut leases = one_lease();
        leases.stop(at(1), Token(1), StopReason::Cancelled);
        leases.stop(at(2), Token(1), StopReason::Terminated);
        assert!(!leases.extend(at(3), Token(1), WORKER));
        assert_eq!(leases.take_expired(at(15), 10), [AttemptExpiry::Lease(Token(1), TARGET)]);
    }

    #[test]
    fn run_timeout_expires_once() {
        let mut leases = Leases::default();
        leases.start(at(0), Token(1), TARGET, HOLDER, Duration::from_secs(5));
        assert_eq!(leases.take_expired(at(10), 10), [AttemptExpiry::TimedOut(Token(1), TARGET)]);
        assert!(leases.take_expired(at(11), 10).is_empty());
    }
}
