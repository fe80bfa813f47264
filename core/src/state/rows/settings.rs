//! The row that holds the cluster's settings and the state that depends on them. A cluster whose
//! settings were never changed has no such row.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::NodeId;
use crate::limits;
use crate::spec::conditions::KEEP_FOREVER;
use crate::spec::{ClusterSettings, NotifyEvent, Quotas, SettingsUpdate, quotas};
use crate::time::Timestamp;

/// Every kind of fault on every node, and as many again for nodes that were just removed.
pub(crate) const FAULTS_MAX: usize = 2 * FaultKind::ALL.len() * limits::NODES_MAX;

/// The settings, and what `apply` tracks for them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsRow {
    pub values: ClusterSettings,
    /// The default retention does not apply to history that finished before this time.
    pub retain_since: Timestamp,
    /// The default `late` notification applies to runs from this serial on. Older runs have no alarm.
    pub late_from_serial: u64,
    /// The current window of the limit on default notifications.
    pub window: Option<NotifyWindow>,
    /// How many default notifications the limit has ever suppressed.
    pub suppressed: u64,
    /// The faults that were reported and have not ended, oldest first.
    pub faults: Vec<ClusterFault>,
    pub former: FormerLimits,
}

/// Limits that were lowered below their use. They still apply to accepted work (P17.12).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerLimits {
    /// The former `live_tasks_max`, or 0.
    pub live_tasks_max: u64,
    /// The former capacity of the dedup table, which applies before `dedup_until`.
    pub dedup_ids_max: u64,
    pub dedup_until: Timestamp,
    /// The former quotas of namespaces.
    pub namespace_quotas: BTreeMap<Box<str>, u64>,
}

impl FormerLimits {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.live_tasks_max);
        out.put_u64(self.dedup_ids_max);
        out.put_time(self.dedup_until);
        quotas::put_namespace_quotas(out, &self.namespace_quotas);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            live_tasks_max: quotas::read_live_tasks_max(from)?,
            dedup_ids_max: quotas::read_dedup_ids_max(from)?,
            dedup_until: from.time()?,
            namespace_quotas: quotas::read_namespace_quotas(from)?,
        })
    }
}

/// One window of the limit on default notifications. The first notification opens it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotifyWindow {
    pub start: Timestamp,
    /// Notifications sent about one-off tasks.
    pub one_offs: u32,
    /// The schedule's serial for each notification sent about a schedule.
    pub schedules: Vec<u64>,
    /// Notifications suppressed, in the order of [`NotifyEvent::ALL`].
    pub suppressed: [u64; NotifyEvent::ALL.len()],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How long history is kept after it has finished.
    pub retain_ms: u64,
    /// History that finished before this time is kept.
    pub since: Timestamp,
    /// How long failures are kept, at least `retain_ms`. `None` is forever.
    pub failed_ms: Option<u64>,
}

/// A fault of a node or of the history database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterFault {
    pub kind: FaultKind,
    /// The affected node, or 0 for the history database.
    pub node: NodeId,
}

/// The faults that the leader can observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The node does not respond to the leader.
    Unreachable,
    /// The node's state differs from the leader's.
    Diverged,
    /// The node's clock differs from the voters' median.
    Clock,
    /// The node's disk is too slow for it to lead.
    SlowDisk,
    /// The history database is unavailable or falls behind.
    History,
}

impl FaultKind {
    /// All kinds, by their tags.
    pub const ALL: [Self; 5] =
        [Self::Unreachable, Self::Diverged, Self::Clock, Self::SlowDisk, Self::History];

    /// The value of `fault` in a notification.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::Diverged => "diverged",
            Self::Clock => "clock",
            Self::SlowDisk => "slow_disk",
            Self::History => "history",
        }
    }
}

impl ClusterFault {
    pub(crate) fn put(self, out: &mut Vec<u8>) {
        out.put_u8(self.kind as u8);
        out.put_u64(self.node.0);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self { kind: from.one_of("a fault", &FaultKind::ALL)?, node: NodeId(from.u64()?) })
    }
}

impl NotifyWindow {
    pub fn end(&self) -> Timestamp {
        self.start + limits::NOTIFY_WINDOW
    }

    /// Counts a notification about the schedule with this serial, or else about a one-off task.
    /// Returns false if a limit is reached.
    pub(crate) fn admit(&mut self, schedule: Option<u64>) -> bool {
        let Some(serial) = schedule else {
            let has_room = self.one_offs < limits::NOTIFY_ONE_OFFS_MAX;
            self.one_offs += u32::from(has_room);
            return has_room;
        };
        let own = self.schedules.iter().filter(|sent| **sent == serial).count();
        let has_room = own < limits::NOTIFY_EACH_SCHEDULE_MAX
            && self.schedules.len() < limits::NOTIFY_SCHEDULES_MAX as usize;
        self.schedules.extend(has_room.then_some(serial));
        has_room
    }

    fn put(out: &mut Vec<u8>, window: &Self) {
        out.put_time(window.start);
        out.put_u32(window.one_offs);
        out.put_list(&window.schedules, |out, serial| out.put_u64(*serial));
        for count in window.suppressed {
            out.put_u64(count);
        }
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (start, one_offs) = (from.time()?, from.u32()?);
        let schedules = from.list(limits::NOTIFY_SCHEDULES_MAX as usize, Cursor::u64)?;
        let mut window = Self { start, one_offs, schedules, ..Self::default() };
        for count in &mut window.suppressed {
            *count = from.u64()?;
        }
        Ok(window)
    }
}

impl SettingsRow {
    pub fn retention(&self) -> Option<Retention> {
        let retain_ms = self.values.retain_ms;
        let failed_ms = self.values.retain_failed_ms.unwrap_or(retain_ms);
        let failed_ms = (failed_ms != KEEP_FOREVER).then_some(failed_ms.max(retain_ms));
        let retention = Retention { retain_ms, since: self.retain_since, failed_ms };
        (retain_ms != KEEP_FOREVER).then_some(retention)
    }

    /// How long audit and wait entries are kept, if that is limited.
    pub fn audit_retention_ms(&self) -> Option<u64> {
        Some(self.values.retain_audit_ms).filter(|ms| *ms != KEEP_FOREVER)
    }

    /// Applies the values of an update at time `at`. `quotas` is the result of its limits.
    pub fn update(&mut self, update: &SettingsUpdate, quotas: Quotas, at: Timestamp) {
        if update.retain_existing {
            self.retain_since = Timestamp::default();
        } else if self.retention().is_none() {
            self.retain_since = at;
        }
        self.values.update(update, quotas);
    }

    /// When suppressed notifications are to be reported, if there are any.
    pub(crate) fn summary_due(&self) -> Option<Timestamp> {
        let window = self.window.as_ref()?;
        window.suppressed.iter().any(|count| *count > 0).then(|| window.end())
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.values.put(out);
        out.put_time(self.retain_since);
        out.put_u64(self.late_from_serial);
        out.put_option(self.window.as_ref(), NotifyWindow::put);
        out.put_u64(self.suppressed);
        out.put_list(&self.faults, |out, fault| fault.put(out));
        self.former.put(out);
        self.values.put_level_3(out);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let mut row = Self {
            values: ClusterSettings::read(from)?,
            retain_since: from.time()?,
            late_from_serial: from.u64()?,
            window: from.option(NotifyWindow::read)?,
            suppressed: from.u64()?,
            faults: from.list(FAULTS_MAX, ClusterFault::read)?,
            former: FormerLimits::read(from)?,
        };
        from.trailing(|from| row.values.read_level_3(from))?;
        Ok(row)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn flapping_schedule_leaves_room_for_other_schedules() {
        let mut window = super::NotifyWindow::default();
        assert_eq!((0..100).filter(|_| window.admit(Some(1))).count(), 4);
        assert_eq!((2..100).filter(|serial| window.admit(Some(*serial))).count(), 26);
    }
}
