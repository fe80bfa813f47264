//! Creates, rotates and revokes access token grants (P12.1) and sessions (P12.11).

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::grant::{Session, TokenGrant};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::changes::Changes;
use crate::state::{Applied, Refusal, State};
use crate::time::Timestamp;

/// Stores a grant under `name`, or revokes it if `grant` is `None`. The command is idempotent,
/// and only a rotation of the current secret can replace a token.
pub(in crate::state) fn set_grant(
    state: &mut State,
    name: &str,
    grant: Option<&TokenGrant>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let named = !name.is_empty() && name.len() <= 4 * limits::NAME_CHARS_MAX;
    if !named || grant.is_some_and(|grant| !grant.is_within_limits()) {
        return Err(Refusal::Malformed);
    }
    let replaced = grant.and_then(|grant| grant.former.first()).map(|secret| secret.hash);
    match (state.cluster.grants.get(name), grant) {
        (Some(stored), Some(grant)) if stored.hash == grant.hash => return Ok(Applied::Done),
        // A session is never rotated, and replaces nothing.
        (Some(stored), Some(grant)) if stored.session.is_some() || grant.session.is_some() => {
            return Err(Refusal::IdConflict);
        }
        (Some(stored), Some(_)) if Some(stored.hash) == replaced => {}
        // Upholds S22: a rotation does not revive a revoked token.
        (None, Some(_)) if replaced.is_some() => return Err(Refusal::IdConflict),
        (Some(_), Some(_)) => return Err(Refusal::IdConflict),
        (None, Some(grant @ TokenGrant { session: Some(session), .. })) => {
            admit_session(state, name, grant, session)?;
        }
        (None, Some(_))
            if state.cluster.grants.len() - sessions(state).count() >= limits::GRANTS_MAX =>
        {
            return Err(Refusal::Full);
        }
        (None, Some(_)) | (_, None) => {}
    }
    match grant {
        Some(grant) => state.cluster.grants.insert(name.into(), grant.clone()),
        None => drop(state.cluster.grants.remove(name)),
    }
    limit_sessions_of(
        state,
        grant.and_then(|it| it.session.as_ref()).map_or(name, |it| &it.subject),
    );
    changes.grants_changed = true;
    Ok(Applied::Done)
}

fn sessions(state: &State) -> impl Iterator<Item = (&str, &TokenGrant, &Session)> {
    let all = state.cluster.grants.iter();
    all.filter_map(|(name, grant)| Some((&**name, grant, grant.session.as_deref()?)))
}

/// Checks a new session. It removes the expired ones, and its subject's oldest at the limit.
fn admit_session(
    state: &mut State,
    name: &str,
    grant: &TokenGrant,
    new: &Session,
) -> Result<(), Refusal> {
    let is_named = name.strip_prefix(&*new.subject).is_some_and(|rest| rest.starts_with('#'));
    if !is_named || new.subject.is_empty() || grant.expires_at.is_none() {
        return Err(Refusal::Malformed);
    }
    // Upholds S22: the token may have been revoked since a node accepted the login.
    let (at, token) = (state.meta.at, state.cluster.grants.get(&new.subject));
    if new
        .parent
        .is_some_and(|hash| !token.is_some_and(|it| it.session.is_none() && it.accepts(hash, at)))
    {
        return Err(Refusal::Forbidden);
    }
    let (valid, mut ended): (Vec<_>, Vec<_>) = sessions(state).partition(|it| it.1.is_valid(at));
    let own = || valid.iter().filter(|it| it.2.subject == new.subject);
    if own().count() >= limits::SESSIONS_PER_SUBJECT_MAX {
        ended.extend(own().min_by_key(|it| it.1.created_at));
    } else if valid.len() >= limits::SESSIONS_MAX {
        return Err(Refusal::Full);
    }
    for name in ended.into_iter().map(|it| it.0.into()).collect::<Vec<Box<str>>>() {
        state.cluster.grants.remove(&name);
    }
    Ok(())
}

/// Upholds S22: a session that began with an access token ends no later than that secret.
fn limit_sessions_of(state: &mut State, token: &str) {
    let parent = state.cluster.grants.get(token);
    let changed = sessions(state).filter(|it| *it.2.subject == *token).filter_map(
        |(name, grant, session)| {
            let hash = session.parent?;
            let is_current =
                |it: &TokenGrant| it.hash == hash || Bug::SessionOutlivesRotation.is_on();
            let until = parent.and_then(|parent| match is_current(parent) {
                true => Some(parent.expires_at.unwrap_or(Timestamp::MAX)),
                false => parent.former.iter().find(|it| it.hash == hash).map(|it| it.until),
            });
            let shorter =
                until.map(|until| TokenGrant { expires_at: Some(until), ..grant.clone() });
            (until < grant.expires_at).then(|| (name.into(), shorter))
        },
    );
    for (name, grant) in changed.collect::<Vec<(Box<str>, _)>>() {
        match grant {
            Some(grant) => state.cluster.grants.insert(name, grant),
            None => drop(state.cluster.grants.remove(&name)),
        }
    }
}
