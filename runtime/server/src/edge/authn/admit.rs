//! Judging a call where it arrives: before a byte of its body is read.

use dtask_client::api::{Fault, Reason, when};
use dtask_core::pass::Role;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE as COOKIES, HeaderValue};
use tonic::Code;

use super::Door;
use crate::edge::authz::{Needs, outside};
use crate::edge::context::{CALLER_HEADER, Caller, Holder, Shown};
use crate::edge::listener;

/// Where a browser keeps the token of whoever has logged in. Its prefix binds it to this host and to
/// encrypted connections.
pub const COOKIE: &str = "__Host-dtask";

impl Door {
    /// Lets a call in, or says why not. `shows_key` is what its connection has proven; `passed_on` that
    /// another node sends it in somebody's name.
    pub(crate) fn admit(
        &self,
        (shows_key, passed_on): (bool, bool),
        needs: Needs,
        headers: &HeaderMap,
    ) -> Result<Caller, Fault> {
        if self.locks().is_none() {
            return Ok(Caller::Anybody);
        }
        let (least, everything) = match needs {
            Needs::Node if shows_key => return Ok(Caller::Key),
            Needs::Node => return Err(unauthenticated()),
            Needs::Role(least) => (least, false),
            Needs::Everything(least) => (least, true),
        };
        let hash = match who(shows_key, passed_on, headers).ok_or_else(unauthenticated)? {
            Shown::Key => return Ok(Caller::Key),
            Shown::Token(hash) => hash,
        };
        let found = self.holder(&hash).filter(|holder| holder.pass.is_valid(when::now()));
        // A node that has just begun knows nobody yet, and others do.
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

    /// Judges whoever asks once more: the node that let him in may have caught up since.
    pub(crate) fn look_again(&self, caller: &Caller) -> Result<(), Fault> {
        if self.still_admits(caller) { Ok(()) } else { Err(unauthenticated()) }
    }

    /// Whether whoever came in so may stay.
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

/// As whom somebody asks. A token comes first: who shows one is no more than it says.
fn who(shows_key: bool, passed_on: bool, headers: &HeaderMap) -> Option<Shown> {
    if shows_key && passed_on {
        // Upholds P12.5: a node that does not say in whose name is not taken to ask in its own.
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

/// Never says which part was wrong.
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
    fn whoever_shows_a_token_is_no_more_than_it_says() {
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
    fn only_a_node_speaks_for_others_and_never_for_itself_by_default() {
        let named = headers(&[("dtask-caller", "key")]);
        assert_eq!(who(true, true, &named), Some(Shown::Key));
        assert_eq!(who(true, true, &headers(&[])), None);
        assert_eq!(who(false, true, &named), None);
    }
}
