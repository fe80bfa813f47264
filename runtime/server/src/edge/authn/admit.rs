//! Authenticates a request from its headers and checks its role, before any of its body is read.

use dtask_client::api::{Fault, Reason, when};
use dtask_core::pass::Role;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE as COOKIES, HeaderValue};
use tonic::Code;

use super::Authenticator;
use crate::edge::authz::{Permission, outside};
use crate::edge::context::{CALLER_HEADER, Caller, Holder, Shown};
use crate::edge::listener;

/// The cookie in which the web UI keeps its access token. The prefix binds it to this host and to
/// HTTPS.
pub const COOKIE: &str = "__Host-dtask";

impl Authenticator {
    /// Identifies the caller and checks that it has the required permission. `is_node` means that
    /// the connection presented a node certificate, and `forwarded` that this node sends the
    /// request on a client's behalf.
    pub(crate) fn admit(
        &self,
        (shows_key, passed_on): (bool, bool),
        needs: Permission,
        headers: &HeaderMap,
    ) -> Result<Caller, Fault> {
        if self.locks().is_none() {
            return Ok(Caller::Anybody);
        }
        let (least, everything) = match needs {
            Permission::Node if shows_key => return Ok(Caller::Key),
            Permission::Node => return Err(unauthenticated()),
            Permission::Role(least) => (least, false),
            Permission::Unscoped(least) => (least, true),
        };
        let hash = match who(shows_key, passed_on, headers).ok_or_else(unauthenticated)? {
            Shown::Key => return Ok(Caller::Key),
            Shown::Token(hash) => hash,
        };
        let found = self.holder(&hash).filter(|holder| holder.pass.is_valid(when::now()));
        // A node that has just started knows no tokens yet, so the client should try another node.
        let holder = found.ok_or_else(|| {
            if self.has_learned() { unauthenticated() } else { Fault::no_leader() }
        })?;
        if !holder.pass.role.includes(least) {
            return Err(beyond(&holder, least));
        }
        if everything && holder.pass.is_confined() {
            return Err(outside(&holder, "this request needs a token without such limits"));
        }
        Ok(Caller::Holder(holder))
    }

    /// Fails if the caller's access token has been revoked or has expired since it was admitted.
    pub(crate) fn look_again(&self, caller: &Caller) -> Result<(), Fault> {
        if self.still_admits(caller) { Ok(()) } else { Err(unauthenticated()) }
    }

    pub(crate) fn still_admits(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Anybody | Caller::Key => true,
            Caller::Holder(known) => {
                let now = known.asker.hash.and_then(|hash| self.holder(&hash));
                now.is_some_and(|holder| holder.pass.is_valid(when::now()))
            }
        }
    }
}

/// The credential that a request presents. An access token takes precedence over the connection's
/// certificate, so a client that sends one gets only its permissions.
fn who(shows_key: bool, passed_on: bool, headers: &HeaderMap) -> Option<Shown> {
    if shows_key && passed_on {
        // Upholds P12.5: a forwarded request that names no caller does not get the node's own
        // permissions.
        return headers.get(CALLER_HEADER).and_then(text).and_then(Shown::read);
    }
    let bearer = headers.get(AUTHORIZATION).and_then(text).map(|said| {
        let (kind, token) = said.split_once(' ').unwrap_or_default();
        if kind.eq_ignore_ascii_case("bearer") { token.trim() } else { "" }
    });
    let cookie = || {
        let cookies = headers.get_all(COOKIES).iter().filter_map(text);
        let mut pairs = cookies.flat_map(|cookies| cookies.split(';'));
        pairs.find_map(|pair| pair.trim().strip_prefix(COOKIE)?.strip_prefix('='))
    };
    match bearer.or_else(cookie) {
        Some(token) => Some(Shown::Token(listener::sha256(token))),
        None => shows_key.then_some(Shown::Key),
    }
}

fn text(value: &HeaderValue) -> Option<&str> {
    value.to_str().ok()
}

/// The error for any bad credential. It does not reveal what was wrong with it.
pub fn unauthenticated() -> Fault {
    Fault::new(
        Code::Unauthenticated,
        Reason::Unauthenticated,
        "authentication required: the access token is missing, invalid, expired or revoked. Pass \
         --access FILE, set DTASK_ACCESS, or send `Authorization: Bearer TOKEN`. Create a token \
         with `dtask token create`",
    )
}

fn beyond(Holder { asker, pass }: &Holder, least: Role) -> Fault {
    let (name, has, needs) = (&asker.name, pass.role.name(), least.name());
    let detail = format!(
        "access token {name} has the {has} role, but this request requires the {needs} role"
    );
    Fault::new(Code::PermissionDenied, Reason::Forbidden, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let pair = |&(name, value): &(&'static str, &str)| {
            (name.parse().expect("a name"), value.parse().expect("a value"))
        };
        pairs.iter().map(pair).collect()
    }

    #[test]
    fn token_takes_precedence_over_the_node_certificate() {
        let holder = Some(Shown::Token(listener::sha256("t")));
        for shows_key in [false, true] {
            for said in [("authorization", "Bearer t"), ("authorization", "bearer  t")] {
                assert_eq!(who(shows_key, false, &headers(&[said])), holder);
            }
        }
        let cookies = headers(&[("cookie", "theme=dark; __Host-dtask=t")]);
        assert_eq!(who(false, false, &cookies), holder);
        assert_eq!(who(true, false, &headers(&[])), Some(Shown::Key));
        assert_eq!(who(false, false, &headers(&[])), None);
    }

    #[test]
    fn only_a_node_can_forward_and_it_must_name_the_caller() {
        let named = headers(&[("dtask-caller", "key")]);
        assert_eq!(who(true, true, &named), Some(Shown::Key));
        assert_eq!(who(true, true, &headers(&[])), None);
        assert_eq!(who(false, true, &named), None);
    }
}
