//! Access tokens and sessions: clients create, use and revoke them, and each node's authentication
//! layer must know at least what the node has acknowledged (S22).

use std::sync::Arc;

use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::grant::{BulkAction, NO_ACTOR, Principal, Role, Session, SessionKind, TokenGrant};
use dtask_core::rng::Rng;
use dtask_core::spec::conditions::{NOTIFY_KIND, NOTIFY_QUEUE};
use dtask_core::spec::workflows::steps;
use dtask_core::time::Timestamp;
use dtask_core::{limits, namespace};

use super::World;
use super::client::Purpose;
use super::config::log_uniform;
use super::names::{NameSet, pick, subset};
use super::trace::Probe;
use crate::check::{Verdict, hold};

/// The names of access tokens. There are few, so that a revoked token's name is reused.
const NAMES: [&str; 4] = ["ci", "ci2", "CI", "office"];

impl World {
    /// Draws the principal for 1 in `one_in` requests: the cluster key, an access token that
    /// exists, or a recent one that may have been revoked or never created. Some requests are parts
    /// of bulk actions.
    pub(super) fn draw_principal(&mut self, one_in: u64) -> Option<Arc<Principal>> {
        let (caller, rng) = (self.draw_caller(one_in), &mut self.editors.rng);
        if !rng.chance(1, 4 * one_in) {
            return caller;
        }
        let id = rng.below(3);
        let anonymous = || Principal { name: NO_ACTOR.into(), ..Principal::default() };
        let bulk = Some(BulkAction { id, filter: format!("queue={id}").into() });
        Some(Arc::new(Principal { bulk, ..caller.map_or_else(anonymous, Arc::unwrap_or_clone) }))
    }

    fn draw_caller(&mut self, one_in: u64) -> Option<Arc<Principal>> {
        let (holders, rng) = (&self.editors.holders, &mut self.editors.rng);
        if holders.is_empty() || !rng.chance(1, one_in) {
            return None;
        }
        let grants = self.chain.state().grants();
        let exists = |it: &&Arc<Principal>| {
            grants.get(&it.name).is_some_and(|own| Some(own.hash) == it.hash)
        };
        let existing: Vec<_> = holders.iter().filter(exists).collect();
        Some(match rng.below(8) {
            0 => Arc::new(Principal { name: Box::default(), hash: None, bulk: None }),
            2.. if !existing.is_empty() => Arc::clone(pick(rng, &existing)),
            _ => pick(rng, &holders[holders.len().saturating_sub(4)..]),
        })
    }

    /// Draws the creation, rotation or revocation of an access token.
    pub(super) fn draw_token_request(&mut self) -> Request {
        let (now, rng) = (self.workload_now(), &mut self.editors.rng);
        let name: Box<str> = pick(rng, &NAMES).into();
        let old = self.chain.state().grants().get(&name);
        if rng.chance(if old.is_some() { 4 } else { 1 }, 8) {
            return Request::Mutate(Mutation::SetTokenGrant { name, pass: None });
        }
        let mut grant = draw_grant(rng, &self.config.names, now);
        if let Some(old) =
            old.filter(|old| old.former.len() < limits::FORMER_SECRETS_MAX && rng.chance(3, 4))
        {
            let until = now.plus_micros(log_uniform(rng, 1, 10_000_000) as i64);
            grant = old.rotated(grant.hash, now, until);
        }
        let holder = Arc::new(Principal { name: name.clone(), hash: Some(grant.hash), bulk: None });
        if let Some(until) = grant.expires_at {
            self.steer_at_expiry(&holder, until);
        }
        self.editors.holders.push(holder);
        Request::Mutate(Mutation::SetTokenGrant { name, pass: Some(Box::new(grant)) })
    }

    /// Sends a login as a node does, or a logout, which is usually the session's own (P12.11).
    pub(super) fn log_in_or_out(&mut self, who: usize) {
        let (now, rng) = (self.workload_now(), &mut self.editors.rng);
        let grants = self.chain.state().grants();
        let of = |name: &str, grant: &TokenGrant| {
            Arc::new(Principal { name: name.into(), hash: Some(grant.hash), bulk: None })
        };
        let (sessions, tokens): (Vec<_>, Vec<_>) =
            grants.iter().partition(|it| it.1.session.is_some());
        let (name, pass, by) = if !sessions.is_empty() && rng.chance(1, 4) {
            let (own, other) = (pick(rng, &sessions), pick(rng, &sessions));
            let (name, grant) = pick(rng, &[own, own, other]);
            (own.0.clone(), None, Some(of(name, grant)))
        } else {
            let mut grant = draw_grant(rng, &self.config.names, now);
            let (mut subject, mut parent) = (pick(rng, &["ada@example.com", NAMES[0]]), None);
            if !tokens.is_empty() && rng.chance(2, 3) {
                let (name, token) = pick(rng, &tokens);
                let former = token.former.last().map_or(token.hash, |it| it.hash);
                (subject, parent) =
                    (name, Some(pick(rng, &[token.hash, token.hash, former, grant.hash])));
            }
            let name: Box<str> = format!("{subject}#{}", rng.below(4)).into();
            let kind = pick(rng, &SessionKind::ALL);
            let until = now.plus_micros(log_uniform(rng, 1_000_000, 60_000_000) as i64);
            grant.session = Some(Box::new(Session { kind, subject: subject.into(), parent }));
            grant.expires_at = Some(until);
            self.editors.holders.push(of(&name, &grant));
            (name, Some(Box::new(grant)), None)
        };
        let request = Request::Mutate(Mutation::SetTokenGrant { name, pass });
        let (mut call, patience) = self.draw_call(who, request, Purpose::Change, 0);
        call.by = by;
        self.call(call, patience);
    }

    /// S22: a node acknowledges a token's creation or revocation only once its authentication layer
    /// has the change.
    pub(super) fn s22_token_change_is_enforced_before_reply(
        &mut self,
        who: usize,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        let (Request::Mutate(Mutation::SetTokenGrant { name, pass }), Reply::Applied { .. }) =
            (request, reply)
        else {
            return Ok(());
        };
        let host = &self.nodes[who];
        let Some(driver) = &host.driver else { return Ok(()) };
        let wanted = pass.as_ref().map(|pass| pass.hash);
        let hash = |passes: &dtask_core::grant::TokenGrants| passes.get(name).map(|pass| pass.hash);
        // Other requests may change the same name in this event-loop iteration. Then only the check
        // at its end applies.
        let passes = driver.machine().state().grants();
        let agreed = hash(passes) == wanted && host.token_updates < 2;
        let knows = hash(&host.enforced_tokens) == wanted;
        hold!("S22", knows || !agreed, "node {} acknowledged token {name} too early", who + 1);
        if pass.is_none() {
            self.probes.hit(Probe::PassEnded);
        }
        Ok(())
    }

    /// S22: after each event-loop iteration, the authentication layer has exactly the tokens in the
    /// node's state.
    pub(super) fn s22_enforced_tokens_match_state(&self, who: usize) -> Verdict {
        let host = &self.nodes[who];
        let Some(driver) = &host.driver else { return Ok(()) };
        let agreed = driver.machine().state().grants();
        hold!(
            "S22",
            *agreed == host.enforced_tokens,
            "node {} accepts the tokens {:?}, but its state has {:?}",
            who + 1,
            host.enforced_tokens.keys(),
            agreed.keys()
        );
        Ok(())
    }
}

/// Draws mostly generous grants, so that a refusal usually has a single cause.
fn draw_grant(rng: &mut Rng, names: &NameSet, now: Timestamp) -> TokenGrant {
    let any = pick(rng, &Role::ALL);
    let role = pick(rng, &[Role::Submit, Role::Operate, Role::Operate, any, any]);
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
    let (mut kinds, mut queues, mut namespaced) = (Vec::new(), Vec::new(), false);
    if role != Role::Admin && rng.chance(1, 2) {
        kinds = subset(rng, &[&names.kinds[..], &[steps::KIND, NOTIFY_KIND]].concat(), (2, 3));
        kinds.extend(rng.chance(1, 3).then(|| "*".into()));
    }
    if role != Role::Admin && rng.chance(1, 2) {
        let home = namespace::of(pick(rng, &names.queues));
        let notify = namespace::qualify(home, NOTIFY_QUEUE);
        let mut own = names.queues.to_vec();
        own.retain(|queue| namespace::of(queue) == home);
        own.push(&notify);
        // A token from before there were namespaces has a slash in its queues but is outside.
        namespaced = !home.is_empty() && rng.chance(7, 8);
        queues = match namespaced && rng.chance(1, 2) {
            true => vec![format!("{home}/*").into()],
            false => subset(rng, &own, (3, 4)),
        };
        namespaced &= !queues.is_empty();
    }
    let lifetime = rng.chance(1, 3).then(|| log_uniform(rng, 500_000, 15_000_000));
    let expires_at = lifetime.map(|micros| now.plus_micros(micros as i64));
    TokenGrant {
        hash,
        role,
        kinds,
        queues,
        namespaced,
        created_at: Timestamp::default(),
        expires_at,
        former: Vec::new(),
        children: role == Role::Worker && hash[0].is_multiple_of(2),
        session: None,
    }
}
