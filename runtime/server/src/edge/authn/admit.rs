//! Authenticates a request from its headers and checks its role, before any of its body is read.

use dtask_client::api::{ApiError, when};
use dtask_core::grant::SessionKind;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, COOKIE as COOKIES, HeaderValue};

use super::errors::{role_too_low, unauthenticated};
use super::{Authenticator, Freshness};
use crate::edge::authz::out_of_scope;
use crate::edge::context::{CALLER_HEADER, Caller, Credential};
use crate::edge::secrets;
use crate::operations::Permission;

/// The web UI's cookie for its session. The prefix binds it to this host and to HTTPS.
pub const COOKIE: &str = "__Host-dtask";

/// Where a request comes from.
#[derive(Clone, Copy)]
pub(crate) struct RequestSource {
    /// The connection presented a node certificate.
    pub(crate) is_node: bool,
    /// That node sends the request on a client's behalf.
    pub(crate) forwarded: bool,
}

impl Authenticator {
    /// Identifies the caller and checks that it has the required permission. After `NO_LEADER`,
    /// call it again with the result of [`Self::catch_up`].
    pub(crate) fn admit(
        &self,
        RequestSource { is_node, forwarded }: RequestSource,
        needs: Permission,
        headers: &HeaderMap,
        freshness: Freshness,
    ) -> Result<Caller, ApiError> {
        if self.tls().is_none() {
            return Ok(Caller::Anonymous);
        }
        let (required, unscoped) = match needs {
            Permission::Node if is_node => return Ok(Caller::ClusterKey),
            Permission::Node => return Err(unauthenticated()),
            Permission::Role(required) => (required, false),
            Permission::Unscoped(required) => (required, true),
        };
        let hash =
            match presented_credential(is_node, forwarded, headers).ok_or_else(unauthenticated)? {
                Credential::ClusterKey => return Ok(Caller::ClusterKey),
                Credential::Token(hash) => hash,
            };
        // A browser must get to the login page, which also works without a quorum.
        let is_cookie = !forwarded && !headers.contains_key(AUTHORIZATION);
        let is_final = is_cookie && freshness == Freshness::Unknown;
        let holder =
            self.valid_holder(&hash, if is_final { Freshness::Current } else { freshness })?;
        let session = holder.grant.session.as_ref().map(|session| session.kind);
        if session == Some(SessionKind::Browser) && headers.contains_key(AUTHORIZATION) {
            return Err(unauthenticated());
        }
        if !holder.grant.role.permits(required) {
            return Err(role_too_low(&holder, required));
        }
        if unscoped && holder.grant.is_scoped() {
            return Err(out_of_scope(&holder, "this request needs a token without such limits"));
        }
        Ok(Caller::Token(holder))
    }

    /// Fails if the caller's access token has been revoked or has expired since it was admitted.
    pub(crate) fn recheck(&self, caller: &Caller) -> Result<(), ApiError> {
        if self.is_still_valid(caller) { Ok(()) } else { Err(unauthenticated()) }
    }

    pub(crate) fn is_still_valid(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Anonymous | Caller::ClusterKey => true,
            Caller::Token(known) => {
                let now = self.identify(&known.grant.hash);
                now.is_some_and(|holder| holder.grant.is_valid(when::now()))
            }
        }
    }
}

/// The credential that a request presents. An access token takes precedence over the connection's
/// certificate, so a client that sends one gets only the token's permissions.
fn presented_credential(is_node: bool, forwarded: bool, headers: &HeaderMap) -> Option<Credential> {
    if is_node && forwarded {
        // Upholds P12.5: a forwarded request that names no caller does not get the node's own
        // permissions.
        return headers.get(CALLER_HEADER).and_then(text).and_then(Credential::parse);
    }
    presented_hash(headers).map(Credential::Token).or(is_node.then_some(Credential::ClusterKey))
}

/// The hash of the secret in a request's `Authorization` header, or else in its cookie.
pub fn presented_hash(headers: &HeaderMap) -> Option<[u8; 32]> {
    let bearer = headers.get(AUTHORIZATION).and_then(text).map(|value| {
        let (kind, token) = value.split_once(' ').unwrap_or_default();
        if kind.eq_ignore_ascii_case("bearer") { token.trim() } else { "" }
    });
    let cookie = || cookies(headers).find(|(name, _)| *name == COOKIE).map(|(_, value)| value);
    bearer.or_else(cookie).map(secrets::sha256)
}

/// The names and values of a request's cookies.
pub fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    // Another application on the host may have set a cookie that is not ASCII.
    let pairs =
        headers.get_all(COOKIES).into_iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
    pairs.filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='))
}

fn text(value: &HeaderValue) -> Option<&str> {
    value.to_str().ok()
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
        let holder = Some(Credential::Token(secrets::sha256("t")));
        for is_node in [false, true] {
            for value in [("authorization", "Bearer t"), ("authorization", "bearer  t")] {
                assert_eq!(presented_credential(is_node, false, &headers(&[value])), holder);
            }
        }
        let cookies = headers(&[("cookie", "theme=dark; __Host-dtask=t")]);
        assert_eq!(presented_credential(false, false, &cookies), holder);
        assert_eq!(presented_credential(true, false, &headers(&[])), Some(Credential::ClusterKey));
        assert_eq!(presented_credential(false, false, &headers(&[])), None);
    }

    #[test]
    fn only_a_node_can_forward_and_it_must_name_the_caller() {
        let named = headers(&[("dtask-caller", "key")]);
        assert_eq!(presented_credential(true, true, &named), Some(Credential::ClusterKey));
        assert_eq!(presented_credential(true, true, &headers(&[])), None);
        assert_eq!(presented_credential(false, true, &named), None);
    }
}
