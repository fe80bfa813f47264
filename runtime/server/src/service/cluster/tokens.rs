//! Creates, rotates and revokes access tokens. Only hashes and permissions are replicated (P12.1).

use std::time::Duration;

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::{Mutation, Request};
use dtask_core::grant::TokenGrant;
use dtask_core::namespace;
use dtask_core::spec::text::check_duration;
use dtask_proto::v1;
use tonic::Code;

use crate::convert::grant::{check_expiry, requested_grant, view};
use crate::convert::spec::invalid_fields;
use crate::edge::secrets;
use crate::service::replies::Applied;
use crate::service::{Api, NotServed, op};

/// The default overlap of a rotation, which is enough for a deploy.
const OVERLAP_MS: u64 = 3_600_000;

impl Api {
    /// Creates an access token. This response is the only place where its secret appears.
    pub(in crate::service) async fn create_token(
        &self,
        mut request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        if request.queues.is_empty() && self.context.namespace.is_some() {
            request.queues.push(namespace::WILDCARD.into());
        }
        self.qualify(&mut Vec::from_iter(&mut request.queues));
        let made = self.make_token(&request).await;
        self.or_forward::<op::CreateToken>(made, request).await
    }

    async fn make_token(
        &self,
        request: &v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, NotServed> {
        #[cfg(not(madsim))]
        if self.status.authenticator().sso.get().is_some_and(|sso| sso.reserves(&request.name)) {
            let detail = "starts like the subjects of a single sign-on provider";
            return Err(ApiError::invalid("name", detail, "choose another name").into());
        }
        let grant = |hash| Ok(TokenGrant { hash, ..requested_grant(request)? });
        let exists = || {
            let hint = "revoke the existing token first, give it a new secret with `dtask token rotate`, \
                        or choose another name";
            ApiError::invalid("name", "an access token with this name already exists", hint)
        };
        self.issue_secret(&request.name, grant, exists).await
    }

    /// Gives a token a new secret, and ends its earlier ones after the overlap.
    pub(in crate::service) async fn rotate_token(
        &self,
        request: &v1::RotateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, NotServed> {
        let overlap = check_duration("overlap", request.overlap, OVERLAP_MS, 0);
        let overlap = Duration::from_millis(overlap.map_err(|wrong| invalid_fields(&[wrong]))?);
        let (old, now) = (self.grant(&request.name).await?, when::now());
        if old.session.is_some() {
            return Err(
                ApiError::invalid("name", "a session cannot be rotated", "log in again").into()
            );
        }
        let renewed = old.expires_at.map(|end| now + end.since(old.created_at));
        let expires_at = check_expiry(request.expires_at)?.or(renewed);
        let grant = |hash| {
            let grant =
                TokenGrant { created_at: now, expires_at, ..old.rotated(hash, now, now + overlap) };
            let most = dtask_core::limits::FORMER_SECRETS_MAX;
            let detail = format!("at most {most} earlier secrets can be valid at once");
            let hint = "wait until an overlap ends, or end them all with an overlap of 0s";
            grant
                .is_within_limits()
                .then_some(grant)
                .ok_or_else(|| ApiError::invalid("overlap", detail, hint))
        };
        let changed = || {
            ApiError::invalid(
                "name",
                "the token was revoked or rotated meanwhile",
                "list the tokens",
            )
        };
        self.issue_secret(&request.name, grant, changed).await
    }

    /// Stores the `grant` for the hash of a new secret. `conflict` is the error if the name is taken.
    pub(super) async fn issue_secret(
        &self,
        name: &str,
        grant: impl FnOnce([u8; 32]) -> Result<TokenGrant, ApiError>,
        conflict: impl FnOnce() -> ApiError,
    ) -> Result<v1::CreateTokenResponse, NotServed> {
        let Some(tls) = self.status.authenticator().tls() else { return Err(not_secured().into()) };
        let secret = secrets::generate_token().ok_or_else(|| {
            ApiError::internal("cannot generate a token: the random number generator failed")
        })?;
        let grant = grant(secrets::sha256(&secret))?;
        let mutation =
            Mutation::SetTokenGrant { name: name.into(), pass: Some(Box::new(grant.clone())) };
        self.ask::<Applied>(Request::Mutate(mutation)).await.map_err(|no| match no {
            NotServed::Refused(error) if error.is(Reason::IdConflict) => conflict().into(),
            other => other,
        })?;
        let nodes = self.cluster().await?.nodes.into_iter().map(|node| node.grpc);
        Ok(v1::CreateTokenResponse {
            token: Some(view(name, &grant)),
            secret,
            authority: tls.authorities().to_owned(),
            servers: nodes.filter(|at| !at.is_empty()).collect(),
        })
    }

    async fn grant(&self, name: &str) -> Result<TokenGrant, ApiError> {
        self.read_barrier().await?;
        self.status.authenticator().grants().remove(name).ok_or_else(|| {
            ApiError::new(
                Code::NotFound,
                Reason::NotFound,
                format!("access token {name:?} not found"),
            )
        })
    }

    pub(in crate::service) async fn revoke_token(
        &self,
        request: &v1::RevokeTokenRequest,
    ) -> Result<v1::AccessToken, NotServed> {
        let name = request.name.as_str();
        let grant = self.grant(name).await?;
        self.remove_grant(name).await?;
        Ok(view(name, &grant))
    }
}

fn not_secured() -> ApiError {
    let detail = "access tokens require a secured cluster, but this cluster has no authentication; \
                  start its nodes with --cluster-key FILE";
    ApiError::new(Code::FailedPrecondition, Reason::NoClusterKey, detail)
}
