//! Creates, rotates and revokes access token grants (P12.1).

use crate::grant::TokenGrant;
use crate::limits;
use crate::state::apply::Changes;
use crate::state::{Applied, Refusal, State};

impl State {
    /// Stores a grant under `name`, or revokes it if `grant` is `None`. The command is idempotent,
    /// and only a rotation of the current secret can replace a token.
    pub(in crate::state::apply) fn set_grant(
        &mut self,
        name: &str,
        grant: Option<&TokenGrant>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let named = !name.is_empty() && name.len() <= 4 * limits::NAME_CHARS_MAX;
        if !named || grant.is_some_and(|grant| !grant.is_within_limits()) {
            return Err(Refusal::Malformed);
        }
        let replaced = grant.and_then(|grant| grant.former.first()).map(|secret| secret.hash);
        match (self.cluster.grants.get(name), grant) {
            (Some(stored), Some(grant)) if stored.hash == grant.hash => return Ok(Applied::Done),
            (Some(stored), Some(_)) if Some(stored.hash) == replaced => {}
            // Upholds S22: a rotation does not revive a revoked token.
            (None, Some(_)) if replaced.is_some() => return Err(Refusal::IdConflict),
            (Some(_), Some(_)) => return Err(Refusal::IdConflict),
            (None, Some(_)) if self.cluster.grants.len() >= limits::GRANTS_MAX => {
                return Err(Refusal::Full);
            }
            (None, Some(_)) | (_, None) => {}
        }
        match grant {
            Some(grant) => self.cluster.grants.insert(name.into(), grant.clone()),
            None => drop(self.cluster.grants.remove(name)),
        }
        changes.grants_changed = true;
        Ok(Applied::Done)
    }
}
