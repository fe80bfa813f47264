//! The position of a bulk action between its requests, and the count of a request whose first reply
//! was lost.

use dtask_proto::v1::{self, Act};

use crate::service::Api;

/// The page token is `pageDONE.STAGE.POSITION`.
#[derive(Debug, Default)]
pub(super) struct BulkCursor {
    /// The page token of a list, or an index into the ids. It is empty at the start of a stage.
    pub(super) position: String,
    /// The action is in its first stage, which [`super::dependents`] describes.
    pub(super) has_only_dependents: bool,
    /// A first stage has handled the dependent tasks.
    pub(super) skips_dependents: bool,
    /// How many tasks the earlier requests have changed.
    done: u32,
}

impl BulkCursor {
    pub(super) fn read(token: String, cancels_dependents: bool) -> Self {
        let parts = token.strip_prefix("page").and_then(|rest| {
            let (done, rest) = rest.split_once('.')?;
            Some((done.parse().ok()?, rest.split_once('.')?))
        });
        match parts {
            Some((done, (stage, position))) => Self {
                position: position.to_owned(),
                has_only_dependents: stage == "1",
                skips_dependents: stage == "2",
                done,
            },
            None => {
                Self { position: token, has_only_dependents: cancels_dependents, ..Self::default() }
            }
        }
    }

    /// Whether no page comes before the cursor, in any stage.
    pub(super) const fn is_at_start(&self) -> bool {
        self.position.is_empty() && !self.skips_dependents
    }

    /// Moves to `next`, which is empty at the end of a stage. Returns true at the end of the last.
    pub(super) fn advance(&mut self, next: String) -> bool {
        self.position = next;
        let ends_first_stage = self.position.is_empty() && self.has_only_dependents;
        if ends_first_stage {
            (self.has_only_dependents, self.skips_dependents) = (false, true);
        }
        self.position.is_empty() && !ends_first_stage
    }

    /// The token for the next request, after this one has changed `done` tasks.
    pub(super) fn token(self, done: u32) -> String {
        let stage = u8::from(self.has_only_dependents) + 2 * u8::from(self.skips_dependents);
        format!("page{}.{stage}.{}", self.done.saturating_add(done), self.position)
    }
}

impl Api {
    /// Adds the tasks that an earlier try of this request has changed. They no longer match its
    /// filter, so only the audit log knows them.
    pub(super) async fn count_earlier_try(
        &self,
        act: Act,
        cursor: &BulkCursor,
        response: &mut v1::ActOnTasksResponse,
    ) {
        let act = match act {
            Act::Cancel => "cancel",
            Act::Retry => "retry",
            Act::Delete => "delete",
            Act::Pause => "pause",
            Act::Resume => "resume",
            // Its audit record also counts steps and hooks.
            Act::Erase | Act::Unspecified => return,
        };
        let Some(bulk) = self.context.bulk() else { return };
        let Ok((Some(history), _)) = self.synced_history(false).await else { return };
        let Ok(Some(total)) = history.bulk_count(bulk.id, act).await else { return };
        let counted = cursor.done.saturating_add(response.done);
        let missing = u32::try_from(total).unwrap_or(u32::MAX).saturating_sub(counted);
        (response.done, response.count) = (response.done + missing, response.count + missing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_carries_the_stage_and_the_count() {
        let mut cursor = BulkCursor::read(String::new(), true);
        assert!(!cursor.advance(String::new()));
        let mut cursor = BulkCursor::read(cursor.token(3), true);
        assert!(cursor.skips_dependents && !cursor.advance("a.b".into()));
        assert_eq!(cursor.token(4), "page7.2.a.b");
    }
}
