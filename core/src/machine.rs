//! The [`Machine`] trait for sans-IO state machines, and the [`Driver`] that every host uses.
//!
//! A machine receives inputs and emits effects, but performs no I/O. Hosts (tokio and the
//! simulators) differ only in how they wait and how they perform effects.

use alloc::vec::Vec;
use core::time::Duration;

use crate::time::{Instant, Now, Timestamp};

/// A deterministic state machine: its behaviour is a function of its fields, `now` and the input.
pub trait Machine {
    /// Inputs are plain data, so a run can be recorded and replayed (P1.1).
    type Input;
    /// An action that the machine asks its host to perform.
    type Effect;

    /// Handles one input. It never fails, blocks or reads anything but its arguments.
    fn step(&mut self, now: Now, input: Self::Input, out: &mut Outbox<Self::Effect>);

    /// When to wake the machine if no input arrives. Extra wake-ups are harmless (P1.4).
    fn next_deadline(&self) -> Option<Deadline>;

    /// The input that signals only that time has passed.
    fn wake() -> Self::Input;

    /// The input that ends a turn (an event-loop iteration), so that the machine plans, proposes
    /// and emits its batched work (P1.2).
    fn flush() -> Self::Input;
}

/// A buffer of effects, in the order in which they were emitted.
#[derive(Debug)]
pub struct Outbox<E> {
    effects: Vec<E>,
}

impl<E> Outbox<E> {
    pub const fn new() -> Self {
        Self { effects: Vec::new() }
    }

    pub fn push(&mut self, effect: E) {
        self.effects.push(effect);
    }

    /// Removes all effects, oldest first, and keeps the allocation.
    pub fn drain(&mut self) -> alloc::vec::Drain<'_, E> {
        self.effects.drain(..)
    }

    pub fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    pub fn len(&self) -> usize {
        self.effects.len()
    }
}

impl<E> Default for Outbox<E> {
    fn default() -> Self {
        Self::new()
    }
}

/// The time at which a machine wants to be woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    pub at: WakeTime,
    /// The reason, which helps to read the trace of a stuck machine.
    pub why: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WakeTime {
    Mono(Instant),
    /// The wall clock can jump, so hosts sleep at most [`WALL_SLEEP_MAX`] at a time (P1.4).
    Wall(Timestamp),
}

/// The longest sleep towards a deadline on the wall clock.
pub const WALL_SLEEP_MAX: Duration = Duration::from_secs(1);

impl Deadline {
    /// How long a host may sleep from `now` before it wakes the machine.
    pub fn sleep_from(&self, now: Now) -> Duration {
        match self.at {
            WakeTime::Mono(at) => at.since(now.mono),
            WakeTime::Wall(at) => at.since(now.wall).min(WALL_SLEEP_MAX),
        }
    }

    /// Returns whichever deadline comes first, as seen from `now`.
    pub fn earliest(self, other: Option<Self>, now: Now) -> Self {
        match other {
            Some(other) if other.sleep_from(now) < self.sleep_from(now) => other,
            _ => self,
        }
    }
}

/// A machine with its outbox. A host feeds it inputs, ends turns and takes the effects in order.
#[derive(Debug)]
pub struct Driver<M: Machine> {
    machine: M,
    out: Outbox<M::Effect>,
}

impl<M: Machine> Driver<M> {
    pub const fn new(machine: M) -> Self {
        Self { machine, out: Outbox::new() }
    }

    /// Handles one input without ending the turn.
    pub fn feed(&mut self, now: Now, input: M::Input) {
        self.machine.step(now, input, &mut self.out);
    }

    /// Signals that time has passed, without ending the turn.
    pub fn wake(&mut self, now: Now) {
        self.feed(now, M::wake());
    }

    /// Ends the current turn (event-loop iteration).
    pub fn flush(&mut self, now: Now) {
        self.feed(now, M::flush());
    }

    /// Takes the effects emitted since the last call, oldest first.
    pub fn effects(&mut self) -> alloc::vec::Drain<'_, M::Effect> {
        self.out.drain()
    }

    /// How long the host may sleep from `now`. `None` means until an input arrives.
    pub fn sleep(&self, now: Now) -> Option<Duration> {
        self.machine.next_deadline().map(|deadline| deadline.sleep_from(now))
    }

    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Lets a test host configure the machine. Inputs must still go through the driver.
    pub const fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }
}
