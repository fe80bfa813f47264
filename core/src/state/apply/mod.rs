//! Applies committed log entries to the state, and dispatches each command (P2.1, P2.2, P2.5).
//!
//! The code below this module is deterministic and must not panic or read anything but the state
//! and the entry. A command that does not fit the current state is refused and changes nothing. A
//! case that no command can cause is reported through [`crate::invariant`]. The same holds for the
//! features that it calls.
//!
//! # The kernel's commands
//!
//! The files here are `State` methods for the lifecycle that all tasks share. `create` adds a task,
//! `admit` queues a run that is due, `attempt` handles its attempts, and `lifecycle` starts an
//! attempt and finishes a run. `edit`, `pause`, `stop` and `rerun` are a client's actions on a
//! task. `alarms` checks runs that wait for a time or an event, and `history` frees stored rows.
//!
//! # Calls to features
//!
//! A feature's command goes straight to its function, such as `schedules::fire`. A feature that
//! takes part in a shared step is called there by name: `finish_now` calls `durable::run_finished`,
//! then `workflows::run_finished`, and so on. There is no trait or list of callbacks, because the
//! order is stored behaviour. Each call can take serials, change numbers and queue positions, so a
//! release that reordered two calls would compute another state from the same log.
//!
//! # The order within an entry
//!
//! 1. Replicated time advances to the entry's timestamp.
//! 2. Work that this time makes due is done, in batches of limited size: the notification window
//!    closes, waiting runs are admitted, keys reopen, and old dedup entries and claims are removed.
//! 3. Each command is applied, through `access` if it has a caller or is audited. The concurrency
//!    keys that it touched are evaluated before the next command.
//! 4. Due alarms run, and the digest is updated for the touched records.

mod admit;
mod alarms;
mod appended;
mod attempt;
mod create;
mod dedup;
mod edit;
mod history;
mod lifecycle;
mod pause;
mod queue_limits;
mod registry;
mod requests;
mod rerun;
mod settings;
mod stop;

use super::{Applied, ApplyError, Changes, Command, Refusal, State};
use crate::id::Slot;
use crate::limits;
use crate::state::command::entry::EntryRef;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::replay::legacy;
use crate::state::rows::record::Phase;
use crate::state::{access, calendars, durable, keys, notifications, schedules, workflows};

impl State {
    /// Applies the log entry at `index` and appends one result for each command to `changes`.
    ///
    /// An empty entry, which Raft itself writes, still wakes due runs. An entry that cannot be
    /// decoded is refused as a whole and counts as applied. An already applied index is ignored.
    /// Fails without applying anything if the entry needs a newer release; the node halts (P5.1).
    pub fn apply(
        &mut self,
        index: u64,
        data: &[u8],
        changes: &mut Changes,
    ) -> Result<(), ApplyError> {
        if index <= self.meta.applied {
            return Ok(());
        }
        if legacy::is_converted(data) {
            legacy::apply(self, index, data, changes);
            return Ok(());
        }
        self.check_entry_header(index, data)?;
        let entry = if data.is_empty() { None } else { EntryRef::parse(data).ok() };
        if let Some(entry) = &entry {
            self.check_raise(index, entry)?;
            // Upholds S16: replicated time never decreases, whatever timestamp a leader writes.
            self.meta.at = self.meta.at.max(entry.at());
        }
        self.meta.applied = index;
        let newest = self.outbox.newest();
        if self.rules().tracks_change_ages() {
            self.meta.change_ages.advance(self.meta.at, newest);
        }
        notifications::close_notify_window(self, changes);
        self.wake(changes);
        keys::wake_key_rates(self);
        keys::promote_touched_keys(self);
        self.evict_dedup_entries();
        keys::remove_old_claims(self, limits::ROWS_PER_COMMAND_MAX);
        if let Some(entry) = &entry {
            self.prefetch_ids(entry);
            let mut table = EntryProfiles::new(entry.profile_bytes());
            let mut caller = None;
            for (position, command) in entry.commands().enumerate() {
                let answer = match (command, &caller) {
                    (Ok(Command::RaiseLevel(_)), _) if position > 0 => {
                        Applied::Refused(Refusal::Malformed)
                    }
                    // Upholds S24: a node of the older release cannot decode it, and refuses it
                    // too.
                    (Ok(command), _) if command.level() > self.meta.level => {
                        Applied::Refused(Refusal::Malformed)
                    }
                    (Ok(Command::OnBehalfOf(by)), _) => {
                        caller = by;
                        Applied::Done
                    }
                    (Ok(command), None) if access::is_audited_without_caller(self, &command) => {
                        access::apply_audited(
                            self,
                            access::Actor::NONE,
                            &command,
                            &mut table,
                            newest,
                            changes,
                        )
                    }
                    (Ok(command), None) => {
                        self.apply_command(&command, &mut table, newest, changes)
                    }
                    (Ok(command), Some(by)) => {
                        access::apply_on_behalf_of(self, by, &command, &mut table, newest, changes)
                    }
                    (Err(_), _) => Applied::Refused(Refusal::Malformed),
                };
                keys::promote_touched_keys(self);
                changes.answers.push(answer);
            }
            table.release(self);
        }
        self.run_alarms(changes);
        self.rehearse();
        self.records.rehash_touched();
        Ok(())
    }

    pub(in crate::state) fn apply_command(
        &mut self,
        command: &Command<'_>,
        table: &mut EntryProfiles<'_>,
        newest: u64,
        changes: &mut Changes,
    ) -> Applied {
        let answer = match command {
            Command::Create(create) => self.create(create, table, changes),
            Command::Open(open) => self.open(open, changes),
            Command::Close(close) => self.close(close, changes),
            Command::Fire(fire) if fire.is_backfill => {
                schedules::fire_backfill(self, fire, changes)
            }
            Command::Fire(fire) => schedules::fire(self, fire, changes),
            Command::Reschedule(reschedule) => schedules::reschedule(self, reschedule, changes),
            Command::Backfill(backfill) => schedules::backfill(self, backfill, changes),
            Command::Cancel { target, key } => self.cancel_once(*target, *key, changes),
            Command::Claim { request, content } => self.claim(request, *content),
            Command::TimeOut { token, target } => self.time_out(*token, *target, changes),
            Command::Trigger { target, rerun } => self.rerun(*target, *rerun, changes),
            Command::Rerun { archived, rerun } => {
                self.rerun_archived(archived, *rerun, table, changes)
            }
            Command::DeleteArchived { archived, cancel } => self
                .load_archived(archived, None, table)
                .and_then(|target| self.delete(target, *cancel, changes)),
            Command::Revive { archived, next } => schedules::revive(self, archived, *next, table),
            Command::Delete { target, cancel } => self.delete(*target, *cancel, changes),
            Command::RegisterInstance { instance, name, lease_ms } => {
                self.register(*instance, name, *lease_ms)
            }
            Command::RetireInstance { instance } => self.retire(*instance),
            Command::HistoryStored { epoch, through } => {
                self.history_stored(*epoch, *through, newest)
            }
            Command::HistoryDropped { through } => self.history_dropped(*through, newest),
            Command::SetAddresses { node, grpc, http, levels } => {
                self.set_addresses(*node, grpc, http, *levels)
            }
            Command::Update(update) => self.update(update, table, changes),
            Command::Pause { target, note } => self.pause(*target, note, changes),
            Command::Resume { target, resume_point } => {
                self.resume(*target, resume_point.as_ref(), changes)
            }
            Command::SetQueuePause { queue, pause } => self.set_queue_pause(queue, *pause),
            Command::SkipAhead => self.skip_ahead(),
            Command::Limit { queue, new } => self.set_limits(queue, new),
            Command::SetGrant { name, grant } => {
                access::set_grant(self, name, grant.as_deref(), changes)
            }
            Command::Settings(update) => Ok(self.update_settings(update)),
            Command::Fault { fault, active, text } => {
                notifications::set_fault(self, *fault, *active, text, changes)
            }
            Command::Trouble(notice) => notifications::set_trouble(self, notice, changes),
            Command::Erase { id, serial } => self.erase(id, *serial),
            Command::Observe(entry) => Ok(self.observe(entry)),
            Command::Begin { target, workers } => workflows::begin(self, *target, workers, changes),
            Command::Save { token, data } => self.save(*token, data),
            Command::Write(write) => durable::write_journal(self, write, changes),
            Command::SendEvent(event) => durable::send_event(self, event, changes),
            Command::SetCalendar(change) => calendars::set_calendar(self, change, changes),
            Command::OnBehalfOf(_) => Ok(Applied::Done),
            Command::RaiseLevel(raise) => self.raise_level(raise),
        };
        answer.unwrap_or_else(Applied::Refused)
    }

    /// Admits waiting runs that are due, ordered by due time and then by serial (P2.1).
    pub(in crate::state) fn wake(&mut self, changes: &mut Changes) {
        for _ in 0..limits::ROWS_PER_COMMAND_MAX {
            let Some((due, slot)) = self.records.timers().first() else { return };
            if due > self.meta.at {
                return;
            }
            self.touch_run(slot);
            self.edit(slot).unlink();
            self.admit(slot, None, changes);
        }
    }

    /// The slot, phase and flags of a command's target, if the slot still holds that incarnation.
    pub(in crate::state) fn locate(
        &self,
        target: crate::id::RecordRef,
    ) -> Result<(Slot, Phase, u8), Refusal> {
        let slot = target.slot;
        match self.records.get(slot) {
            Some(record) if record.serial == target.serial.0 => {
                Ok((slot, record.phase, record.flags))
            }
            Some(_) | None => Err(Refusal::NotFound),
        }
    }
}
