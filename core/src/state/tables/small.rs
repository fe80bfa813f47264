//! The tables that are plain maps. Most are so small that a snapshot encodes them when it begins.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::borrow::Borrow;
use core::ops::Deref;

use crate::cursor::Put;
use crate::grant::TokenGrant;
use crate::id::{IndexKey, NodeId};
use crate::member::NodeInfo;
use crate::spec::calendars::StoredCalendar;
use crate::state::State;
use crate::state::digest::{Digest, Sign};
use crate::state::rows::codec::{put_member, put_queue_pause, put_resumed};
use crate::state::rows::grants::put_named_grant;
use crate::state::rows::key_rates::KeyRateId;
use crate::state::rows::limits::{QueueLimits, put_limits};
use crate::state::rows::settings::SettingsRow;
use crate::state::rows::tags::kind;
use crate::state::rows::troubles::{FailedCompensation, TroubleKey, TroubleRow};
use crate::state::view::PauseView;
use crate::time::Timestamp;

/// A map that keeps the digest of its rows. It is read like a `BTreeMap`.
#[derive(Debug)]
pub(crate) struct Table<K, V> {
    rows: BTreeMap<K, V>,
    digest: Digest,
    kind: fn(&V) -> u8,
    put: fn(&mut Vec<u8>, &K, &V),
}

impl<K: Ord, V> Table<K, V> {
    pub(super) fn new(key: IndexKey, kind: fn(&V) -> u8, put: fn(&mut Vec<u8>, &K, &V)) -> Self {
        Self { rows: BTreeMap::new(), digest: Digest::new(key), kind, put }
    }

    /// Adds or replaces a row.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.remove(&key);
        self.digest.row(Sign::Add, (self.kind)(&value), |out| (self.put)(out, &key, &value));
        self.rows.insert(key, value);
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (key, value) = self.rows.remove_entry(key)?;
        self.digest.row(Sign::Subtract, (self.kind)(&value), |out| (self.put)(out, &key, &value));
        Some(value)
    }

    /// Mutable access for the fields of a value that are not in its row.
    pub(super) fn derived_mut(&mut self, key: &K) -> Option<&mut V> {
        self.rows.get_mut(key)
    }
}

impl<K, V> Deref for Table<K, V> {
    type Target = BTreeMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

/// Appends the encoding of one row.
type PutRow<'a> = &'a dyn Fn(&mut Vec<u8>);

/// A [`Table`] of any type.
pub(crate) trait AnyTable {
    fn sum(&self) -> u128;

    /// Calls `each` with the kind and the encoder of every row, in key order.
    fn visit(&self, each: &mut dyn FnMut(u8, PutRow<'_>));
}

impl<K, V> AnyTable for Table<K, V> {
    fn sum(&self) -> u128 {
        self.digest.sum()
    }

    fn visit(&self, each: &mut dyn FnMut(u8, PutRow<'_>)) {
        for (key, value) in &self.rows {
            each((self.kind)(value), &|out| (self.put)(out, key, value));
        }
    }
}

/// The rows that describe the cluster and its queues. A table with the key `()` has at most one.
#[derive(Debug)]
pub(crate) struct ClusterTables {
    /// The addresses and feature levels that each node announced.
    pub(crate) members: Table<NodeId, NodeInfo>,
    /// Paused queues. The empty name is the whole cluster.
    pub(crate) pauses: Table<Box<str>, PauseView>,
    /// When each queue or the cluster last resumed, which restarts `queue_timeout`.
    pub(crate) resumed: Table<Box<str>, Timestamp>,
    /// Fire times up to this time are skipped, after the cluster resumed without catching up.
    pub(crate) skips: Table<(), Timestamp>,
    pub(crate) limits: Table<Box<str>, QueueLimits>,
    /// The first key rate that remains to be reviewed after a queue's limits changed.
    pub(crate) review: Table<(), KeyRateId>,
    pub(crate) grants: Table<Box<str>, TokenGrant>,
    /// The cluster's settings, once they have been changed.
    pub(crate) settings: Table<(), Box<SettingsRow>>,
    /// The troubles whose start has been notified, and whose end has not. Level 3.
    pub(crate) troubles: Table<TroubleKey, TroubleRow>,
    /// Level 3.
    pub(crate) calendars: Table<Box<str>, Arc<StoredCalendar>>,
    /// By task id. Level 4.
    pub(crate) failed_compensations: Table<Box<str>, FailedCompensation>,
}

impl ClusterTables {
    pub(crate) fn new(key: IndexKey) -> Self {
        Self {
            members: Table::new(key, |_| kind::MEMBER, |out, id, it| put_member(out, *id, it)),
            pauses: Table::new(key, |_| kind::PAUSE, |out, id, it| put_queue_pause(out, id, it)),
            resumed: Table::new(key, |_| kind::RESUMED, |out, id, at| put_resumed(out, id, *at)),
            skips: Table::new(key, |_| kind::SKIPS, |out, (), at| out.put_time(*at)),
            limits: Table::new(key, |_| kind::LIMIT, |out, id, it| put_limits(out, id, it)),
            review: Table::new(key, |_| kind::KEY_RATE_REVIEW, |out, (), id| out.put_u128(*id)),
            grants: Table::new(key, |_| kind::GRANT, |out, id, it| put_named_grant(out, id, it)),
            settings: Table::new(key, |_| kind::SETTINGS, |out, (), it| it.put(out)),
            troubles: Table::new(key, |_| kind::TROUBLE, |out, id, it| it.put(out, id)),
            calendars: Table::new(key, |_| kind::CALENDAR, |out, name, it| it.put(out, name)),
            failed_compensations: Table::new(
                key,
                |_| kind::FAILED_COMPENSATION,
                |out, id, it| it.put(out, id),
            ),
        }
    }

    pub(crate) fn skips_through(&self) -> Option<Timestamp> {
        self.skips.get(&()).copied()
    }

    /// Changes the settings row, which is created if it is missing.
    pub(crate) fn edit_settings<T>(&mut self, edit: impl FnOnce(&mut SettingsRow) -> T) -> T {
        let mut row = self.settings.remove(&()).unwrap_or_default();
        let result = edit(&mut row);
        self.settings.insert((), row);
        result
    }
}

impl State {
    /// The tables that start a snapshot, in the order of the stream.
    pub(crate) fn small_tables(&self) -> [&dyn AnyTable; 12] {
        let ClusterTables {
            members,
            pauses,
            resumed,
            skips,
            limits,
            review,
            grants,
            settings,
            troubles,
            calendars,
            failed_compensations,
        } = &self.cluster;
        let instances = self.attempts.instances();
        [
            instances,
            members,
            pauses,
            resumed,
            skips,
            limits,
            review,
            grants,
            settings,
            troubles,
            calendars,
            failed_compensations,
        ]
    }
}
