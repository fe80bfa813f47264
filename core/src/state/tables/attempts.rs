//! The attempts in memory, and the worker instances that they refer to. A retired instance is kept
//! until history has stored all its attempts, because their rows include its name.

use super::RunningSnapshot;
use super::small::Table;
use crate::id::{IndexKey, InstanceId};
use crate::invariant::Assume;
use crate::state::digest::{Digest, Sign};
use crate::state::rows::attempts::Attempt;
use crate::state::rows::codec::put_instance;
use crate::state::rows::instances::Instance;
use crate::state::rows::tags::kind;
use crate::state::rows::token_map::TokenMap;

/// All attempts in memory by fencing token, with open and closed ones in separate maps.
#[derive(Debug)]
pub(crate) struct Attempts {
    open: TokenMap<Attempt>,
    closed: TokenMap<Attempt>,
    instances: Table<InstanceId, Instance>,
    digest: Digest,
    /// The size of the results of the closed attempts.
    bytes: u64,
}

impl Attempts {
    pub(crate) fn new(key: IndexKey) -> Self {
        let (open, closed) = Default::default();
        let instances =
            Table::new(key, |_| kind::INSTANCE, |out, id, it| put_instance(out, *id, it));
        Self { open, closed, instances, digest: Digest::new(key), bytes: 0 }
    }

    pub(crate) fn insert(&mut self, token: u64, attempt: Attempt) {
        if let Some(instance) = self.instance_of(&attempt) {
            instance.attempts += 1;
            instance.open += u32::from(attempt.result.is_none());
        }
        self.put(token, attempt);
    }

    /// Changes an attempt, which closes it if `change` sets its result.
    #[track_caller]
    pub(crate) fn edit(
        &mut self,
        token: u64,
        walk: &mut RunningSnapshot,
        change: impl FnOnce(&mut Attempt),
    ) {
        let taken = self.open.take(token).or_else(|| self.closed.take(token));
        let Some(mut attempt) = taken.assume("an attempt that changes exists") else { return };
        self.subtract(token, &attempt, walk);
        let was_open = attempt.result.is_none();
        change(&mut attempt);
        if was_open
            && attempt.result.is_some()
            && let Some(instance) = self.instance_of(&attempt)
        {
            instance.open -= 1;
        }
        self.put(token, attempt);
    }

    /// Frees an attempt, if it is in memory.
    pub(crate) fn remove(&mut self, token: u64, walk: &mut RunningSnapshot) {
        let taken = self.closed.take(token).or_else(|| self.open.take(token));
        let Some(attempt) = taken else { return };
        self.subtract(token, &attempt, walk);
        let Some(instance) = self.instance_of(&attempt) else { return };
        instance.attempts -= 1;
        instance.open -= u32::from(attempt.result.is_none());
        if instance.retired && instance.attempts == 0 {
            self.instances.remove(&attempt.instance);
        }
    }

    fn put(&mut self, token: u64, attempt: Attempt) {
        self.digest.attempt(Sign::Add, token, &attempt);
        self.bytes += attempt.result.as_ref().map_or(0, |ending| ending.bytes());
        let map = if attempt.result.is_none() { &mut self.open } else { &mut self.closed };
        map.insert(token, attempt);
    }

    fn subtract(&mut self, token: u64, attempt: &Attempt, walk: &mut RunningSnapshot) {
        if let Some(walk) = walk {
            walk.keep_attempt(token, attempt);
        }
        self.digest.attempt(Sign::Subtract, token, attempt);
        self.bytes -= attempt.result.as_ref().map_or(0, |ending| ending.bytes());
    }

    /// The worker of an attempt, to update its counts. A workflow's attempt has none.
    fn instance_of(&mut self, attempt: &Attempt) -> Option<&mut Instance> {
        let id = Some(attempt.instance).filter(|id| *id != InstanceId::SCHEDULER)?;
        self.instances.derived_mut(&id).assume("an attempt's worker is registered")
    }

    pub(crate) const fn instances(&self) -> &Table<InstanceId, Instance> {
        &self.instances
    }

    /// Whether the instance is registered and may get new attempts.
    pub(crate) fn accepts(&self, id: InstanceId) -> bool {
        self.instances.get(&id).is_some_and(|instance| !instance.retired)
    }

    /// Adds an instance that has no attempts.
    pub(crate) fn add_instance(&mut self, id: InstanceId, instance: Instance) {
        self.instances.insert(id, instance);
    }

    /// Retires or reactivates an instance. A retired one without attempts is removed.
    pub(crate) fn set_retired(&mut self, id: InstanceId, retired: bool) {
        if let Some(known) = self.instances.remove(&id).filter(|it| !retired || it.attempts > 0) {
            self.instances.insert(id, Instance { retired, ..known });
        }
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.digest.sum()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn open(&self, token: u64) -> Option<&Attempt> {
        self.open.get(token)
    }

    /// Finds an attempt, whether it is open or closed.
    pub(crate) fn get(&self, token: u64) -> Option<&Attempt> {
        self.closed.get(token).or_else(|| self.open.get(token))
    }

    /// Open attempts, oldest first.
    pub(crate) fn all_open(&self) -> impl Iterator<Item = (u64, &Attempt)> {
        self.open.range_from(0)
    }

    /// The first attempt, open or closed, with this token or a later one.
    pub(crate) fn first_from(&self, token: u64) -> Option<(u64, &Attempt)> {
        let open = self.open.range_from(token).next();
        let closed = self.closed.range_from(token).next();
        match (open, closed) {
            (Some(a), Some(b)) => Some(if a.0 < b.0 { a } else { b }),
            (one, other) => one.or(other),
        }
    }

    /// The attempts in memory that lead up to the token `last`, newest first.
    pub(crate) fn chain(&self, last: u64) -> impl Iterator<Item = (u64, &Attempt)> {
        let mut token = last;
        core::iter::from_fn(move || {
            let attempt = self.get(token)?;
            let named = token;
            token = attempt.previous;
            Some((named, attempt))
        })
    }

    pub(crate) fn closed_len(&self) -> usize {
        self.closed.len()
    }

    pub(crate) fn open_len(&self) -> usize {
        self.open.len()
    }
}
