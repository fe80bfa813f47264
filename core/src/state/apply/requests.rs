//! Deduplicates requests by request id (P8.3). The ids share the dedup table with task ids (P8.2),
//! and each entry stores a hash of the request's content.

use alloc::boxed::Box;

use crate::id::RecordRef;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::changes::Changes;
use crate::state::index::table::id_hash;
use crate::state::rows::dedup::{DedupEntry, PartitionId};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Refusal, RequestId, State};

impl State {
    /// The result for a request id that was seen before: `Repeated`, or a refusal if the content
    /// differs (P8.3). It does not depend on what happened to the task since.
    pub fn repeated_request(&self, key: Option<RequestId<'_>>) -> Option<Result<Applied, Refusal>> {
        let RequestId { request, content, is_resend } =
            key.filter(|_| !Bug::RequestIdForgotten.is_on())?;
        if request.is_empty() || request.len() > limits::REQUEST_ID_BYTES_MAX {
            return Some(Err(Refusal::Malformed));
        }
        let hash = self.request_hash(request);
        let Some(known) = self.ids.finished(hash) else {
            // Upholds S9: another try of this request may have been applied and then evicted.
            let lost = self.may_be_forgotten(self.partition_of_operation(request))
                && (is_resend || self.was_resent(hash));
            return lost.then_some(Err(Refusal::Forgotten));
        };
        let same = known.spec == content;
        Some(if same { Ok(Applied::Repeated { live: None }) } else { Err(Refusal::RequestReused) })
    }

    /// Cancels a task or run. A repeated request id changes nothing, since it may be rerunning.
    pub(super) fn cancel_once(
        &mut self,
        target: RecordRef,
        key: Option<RequestId<'_>>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.repeated_request(key) {
            return answer;
        }
        let answer = self.cancel(target, changes)?;
        self.remember_request(key);
        Ok(answer)
    }

    /// Records a request id. The tasks created for it are deduplicated by their own ids, so a claim
    /// whose tasks were lost is harmless: the resent request creates them.
    pub(super) fn claim(&mut self, request: &str, content: u64) -> Result<Applied, Refusal> {
        let key = RequestId { request, content, is_resend: false };
        if let Some(answer) = self.repeated_request(Some(key)) {
            return answer;
        }
        self.remember_in(self.partition_of(request), self.request_hash(request), content);
        Ok(Applied::Done)
    }

    /// Records the request id of a cancel, rerun or backfill.
    pub(in crate::state) fn remember_request(&mut self, key: Option<RequestId<'_>>) {
        if let Some(key) = key {
            let hash = self.request_hash(key.request);
            self.remember_in(self.partition_of_operation(key.request), hash, key.content);
            if key.is_resend {
                self.remember_resend(hash);
            }
        }
    }

    pub(super) fn remember_in(&mut self, partition: PartitionId, id: u64, spec: u64) {
        let at = self.meta.at;
        self.ids.push(DedupEntry {
            id,
            spec,
            serial: 0,
            created_at: at,
            finished_at: at,
            status: TaskStatus::Running,
            deleted: false,
            partition,
        });
    }

    /// The leading zero byte separates request ids from task ids, which never start with one.
    fn request_hash(&self, request: &str) -> u64 {
        let mut name: Box<[u8]> = alloc::vec![0; request.len() + 1].into_boxed_slice();
        name[1..].copy_from_slice(request.as_bytes());
        id_hash(self.key, &name)
    }
}
