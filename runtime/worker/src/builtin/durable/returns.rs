//! Returns recorded values to a script, which must never read a marker or a changed value.

use bytes::Bytes;
use dtask_client::api::markers::{Marker, inexact};
use dtask_core::spec::durable::JournalEntry;

use super::halt::{Halt, fail};
use super::output::{self, CallFailure};
use super::wire::Stdout;
use super::{Flow, Inodes, Role};

/// What becomes of the value that a call prints.
#[derive(Clone, Copy)]
pub(super) enum Destination {
    /// The script captures it, or writes it to a file.
    Read,
    /// It becomes part of the script's own result.
    Result,
    /// It goes to the log or to /dev/null.
    Unread,
}

impl Destination {
    pub(super) const fn of(stdout: Stdout, script: Inodes) -> Self {
        match stdout {
            Stdout::Discarded => Self::Unread,
            Stdout::Pipe { inode } if inode == script.stderr => Self::Unread,
            Stdout::Pipe { inode } if inode == script.stdout => Self::Result,
            Stdout::Pipe { .. } | Stdout::Other => Self::Read,
        }
    }
}

impl Flow {
    pub(super) async fn return_entry(&mut self, mut entry: JournalEntry) -> Result<(), Halt> {
        self.unmark_if_unread(&mut entry);
        // Like the failure of a step, this ends a script that ignores the exit code.
        if let Some(error) = output::unreadable(&entry).filter(|_| !output::is_foreign(&entry)) {
            return Err(fail(error, false));
        }
        if let Some(failure) = output::failure(&entry) {
            return self.return_failure(failure).await;
        }
        let value = match self.callers.last().and_then(|caller| caller.role.as_ref()) {
            Some(Role::Race(keys)) => Bytes::from(output::winner(&entry, keys)),
            Some(_) | None => output::value(&entry),
        };
        self.exit(0, &value).await
    }

    pub(super) async fn return_items(&mut self, mut items: Vec<JournalEntry>) -> Result<(), Halt> {
        for item in &mut items {
            output::mark_binary(item);
            self.unmark_if_unread(item);
        }
        match items.iter().find_map(output::failure) {
            Some(failure) => self.return_failure(failure).await,
            None => self.exit(0, &output::lines(&items)).await,
        }
    }

    /// Lets a call with an incomplete value succeed if the script does not read that value.
    fn unmark_if_unread(&mut self, entry: &mut JournalEntry) {
        let Some(Marker::Inexact { problem, nearest }) = output::marker(entry) else { return };
        match self.callers.last().map(|caller| caller.destination) {
            Some(Destination::Read) | None => return,
            Some(Destination::Result) => self.incomplete = Some(inexact(problem, b"").into()),
            Some(Destination::Unread) => {}
        }
        entry.value = Bytes::copy_from_slice(nearest);
    }

    pub(super) async fn return_id(&mut self, handle: &str) -> Result<(), Halt> {
        if let Some(id) = self.replay.child_id(&self.task_id, handle) {
            return self.exit(0, format!("{id}\n").as_bytes()).await;
        }
        let error = format!(
            "the id of the child `{handle}` is unknown; pass the handle of a child that this run \
             has started with DTask 0.4.0 or later"
        );
        self.return_failure(CallFailure { code: 1, error }).await
    }

    async fn return_failure(&mut self, failure: CallFailure) -> Result<(), Halt> {
        self.last_failure = Some(failure.clone());
        self.exit(failure.code, failure.error.as_bytes()).await
    }
}
