//! S65: every command that stands for a request has exactly the fields that the client sent, and
//! every acknowledged change has its command. The ledger is built from commands, so this check ties
//! it to the clients instead of the leader.

mod fields;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use dtask_core::api::{BackfillRange, Mutation, Reply, Request};
use dtask_core::grant::{NO_ACTOR, Principal};
use dtask_core::id::Ticket;
use dtask_core::spec::RecurrenceRule;
use dtask_core::state::{Applied, Backfill, Command, PrincipalRef};
use dtask_core::time::Timestamp;

use self::fields::{Intent, intents_of_command, intents_of_request};
use super::denials::OpenWrites;
use super::ledger::{EntryContext, Ledger, RecordKind};
use super::{Verdict, hold};

/// The requests that nodes have received, as hashes of the caller and the `Intent`.
#[derive(Clone, Debug, Default)]
pub struct Intents {
    /// The index of the latest command that carried out each request, or 0.
    requested: BTreeMap<u64, u64>,
    /// The applied index of the node at which each unanswered change arrived.
    pending: BTreeMap<Ticket, u64>,
    backfill_ranges: BTreeMap<Box<str>, Vec<BackfillRange>>,
    /// The tries that may still take effect. A host that records none skips S90.
    pub open: OpenWrites,
}

impl Intents {
    /// Records a request that reaches a node with the applied index `applied`. Returns the position
    /// and hash of each of its intents.
    pub fn on_request(
        &mut self,
        ticket: Ticket,
        request: &Request,
        by: Option<&Principal>,
        applied: u64,
    ) -> Vec<(usize, u64)> {
        if let Request::Mutate(Mutation::Backfill { id, range: Some(range), .. }) = request {
            self.backfill_ranges.entry(id.clone()).or_default().push(*range);
        }
        let mut hashes = Vec::new();
        for (position, intent) in intents_of_request(request) {
            let hash = hash(by.map(as_by), &intent);
            self.requested.entry(hash).or_default();
            self.pending.insert(ticket, applied);
            hashes.push((position, hash));
        }
        hashes
    }

    /// S65: a change that is acknowledged was committed after it arrived. S7 covers submits and
    /// requests with an id, whose repeats need no command.
    pub fn s65_acknowledged_change_is_committed(
        &mut self,
        ticket: Ticket,
        request: &Request,
        by: Option<&Principal>,
        reply: &Reply,
    ) -> Verdict {
        let Some(arrived) = self.pending.remove(&ticket) else { return Ok(()) };
        let is_success = matches!(
            reply,
            Reply::Task(_)
                | Reply::Queues(_)
                | Reply::Applied { .. }
                | Reply::Settings(_)
                | Reply::Calendars { .. }
                | Reply::Event(_)
        );
        let has_id = matches!(
            request,
            Request::Mutate(
                Mutation::Cancel { request: Some(_), .. }
                    | Mutation::Trigger { request: Some(_), .. }
                    | Mutation::Backfill { request: Some(_), .. }
            )
        ) || matches!(request, Request::Mutate(Mutation::SendEvent(it)) if it.request.is_some());
        // A pause without a note repeats the leader's own note, which no request is matched to.
        let is_plain_pause = matches!(request, Request::Mutate(Mutation::SetQueuePause { queue, pause: Some(note) }) if queue.is_empty() && note.is_empty());
        if is_success && !has_id && !is_plain_pause {
            let is_committed = |(_, intent): &(usize, Intent<'_>)| {
                self.requested.get(&hash(by.map(as_by), intent)) > Some(&arrived)
            };
            hold!(
                "S65",
                intents_of_request(request).iter().all(is_committed),
                "{request:?} is acknowledged, but no entry after {arrived} carries it out"
            );
        }
        Ok(())
    }

    /// S65: a client's command matches a request of the same caller. `ledger` has not yet seen the
    /// command. Hosts that do not record requests skip this check.
    pub(super) fn s65_command_matches_a_request(
        &mut self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
        ledger: &Ledger,
    ) -> Verdict {
        if self.requested.is_empty() {
            return Ok(());
        }
        let profile = match command {
            Command::Create(create) => entry.bytes.profile(create.profile).ok(),
            Command::Update(update) => entry.bytes.profile(update.profile).ok(),
            _ => None,
        };
        let by = entry.by;
        let candidates = intents_of_command(command, profile.as_ref(), entry.at, ledger);
        let mut is_requested = candidates.is_empty();
        let hashes: Vec<u64> = candidates.iter().map(|intent| hash(by, intent)).collect();
        for hash in &hashes {
            if let Some(committed) = self.requested.get_mut(hash) {
                is_requested = true;
                if !matches!(answer, Applied::Refused(_)) {
                    *committed = entry.index;
                }
            }
        }
        hold!("S65", is_requested, "entry {}: {by:?} never sent {candidates:?}", entry.index);
        if !matches!(answer, Applied::Refused(_) | Applied::Repeated { .. }) {
            self.open.s90_command_was_not_denied(entry.index, command, &hashes)?;
        }
        match (command, answer) {
            (Command::Backfill(backfill), Applied::Done) => {
                self.s39_backfill_covers_its_range(backfill, entry.at, ledger)
            }
            _ => Ok(()),
        }
    }

    /// S39: a backfill starts at the first fire time of a requested range. It ends with the range,
    /// at the schedule's next fire time, or now.
    fn s39_backfill_covers_its_range(
        &self,
        backfill: &Backfill<'_>,
        at: Timestamp,
        ledger: &Ledger,
    ) -> Verdict {
        let task = ledger.record(backfill.target.serial.0);
        let (Some(task), Some(cursor)) = (task, backfill.cursor) else { return Ok(()) };
        let RecordKind::Recurring { timetable, .. } = &task.kind else { return Ok(()) };
        let is_covered = |range: &BackfillRange| {
            let (timetable, after) = (timetable.as_ref(), range.from.plus_micros(-1));
            let is_cut = timetable.is_none_or(|it| it.is_fire_time(cursor.end)) || cursor.end >= at;
            let is_first =
                match ledger.backfills_next(backfill.target.serial.0, (after, cursor.end)) {
                    Some(mut open) => open.any(|it| it == Some(cursor.next)),
                    None => timetable.is_none_or(|it| it.next_after(after) == Some(cursor.next)),
                };
            is_first && (cursor.end == range.to || cursor.end < range.to && is_cut)
        };
        let ranges = self.backfill_ranges.get(&task.id).map_or(&[][..], Vec::as_slice);
        // A period with an origin has no fire times before it, which the timetable does not model.
        let starts_at_origin = task.recurrence().is_some_and(
            |it| matches!(it.rule, RecurrenceRule::Every { start: Some(at), .. } if at == cursor.next),
        );
        hold!(
            "S39",
            starts_at_origin || ranges.iter().any(is_covered),
            "{} backfills {cursor:?} at {at}, but the requests were {ranges:?}",
            task.id
        );
        Ok(())
    }
}

fn as_by(caller: &Principal) -> PrincipalRef<'_> {
    PrincipalRef { name: &caller.name, hash: caller.hash, bulk: None }
}

fn hash(by: Option<PrincipalRef<'_>>, intent: &Intent<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    // An unauthenticated client has a principal only in a bulk action.
    let by = by.filter(|by| by.name != NO_ACTOR);
    (by.map(|by| (by.name, by.hash)), intent).hash(&mut hasher);
    hasher.finish()
}
