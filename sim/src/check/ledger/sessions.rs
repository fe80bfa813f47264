//! Models the ledger's table of access tokens and sessions (S22, S129).

use dtask_core::grant::TokenGrant;
use dtask_core::time::Timestamp;

use super::Ledger;

/// When a grant stops accepting the secret `hash`. `None` if it does not know that secret.
fn end_of_secret(grant: &TokenGrant, hash: [u8; 32]) -> Option<Timestamp> {
    let former = || grant.former.iter().find(|it| it.hash == hash).map(|it| it.until);
    let end = (grant.hash == hash).then_some(Timestamp::MAX).or_else(former)?;
    Some(end.min(grant.expires_at.unwrap_or(Timestamp::MAX)))
}

impl Ledger {
    /// The grant `name`, if it accepts the secret `hash` now.
    pub(super) fn valid_grant(&self, name: &str, hash: [u8; 32]) -> Option<&TokenGrant> {
        self.callers.passes.get(name).filter(|it| end_of_secret(it, hash) > Some(self.at))
    }

    /// Whether `grant` is a session that began with a secret which is no longer valid.
    pub(super) fn is_orphan(&self, grant: &TokenGrant) -> bool {
        grant.session.as_ref().is_some_and(|session| {
            session.parent.is_some_and(|hash| self.valid_grant(&session.subject, hash).is_none())
        })
    }

    /// Applies an accepted `SetGrant` command. S129: no session outlives the secret that it began
    /// with, and a login removes the expired sessions. S22 compares the result with the state.
    pub(super) fn set_grant(&mut self, name: &str, grant: Option<&TokenGrant>) {
        let (passes, now) = (&mut self.callers.passes, Some(self.at));
        match grant {
            // A repeat keeps the first grant.
            Some(new) if passes.get(name).is_some_and(|held| held.hash == new.hash) => {}
            Some(new) => {
                if new.session.is_some() {
                    passes.retain(|_, it| it.session.is_none() || it.expires_at > now);
                }
                passes.insert(name.into(), new.clone());
            }
            None => drop(passes.remove(name)),
        }
        let tokens = passes.clone();
        passes.retain(|_, grant| {
            let Some(session) = &grant.session else { return true };
            let Some(hash) = session.parent else { return true };
            let end = tokens.get(&session.subject).and_then(|it| end_of_secret(it, hash));
            grant.expires_at = grant.expires_at.min(end);
            end.is_some()
        });
    }
}
