//! Creates, rotates and revokes access tokens. Only hashes and permissions are replicated (P12.1).

use std::time::Duration;

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::{Mutation, Request};
use dtask_core::grant::{Role, TokenGrant};
use dtask_core::spec::draft::check_name;
use dtask_core::spec::qualify::check_namespace;
use dtask_core::spec::text::check_duration;
use dtask_core::time::Timestamp;
use dtask_core::{limits, namespace};
use dtask_proto::v1;
use tonic::Code;

use crate::convert::spec::invalid_fields;
use crate::edge::listener;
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
        // An older leader would ignore the field.
        if request.children {
            self.require_level_3("a token that allows children").await?;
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
        let renewed = old.expires_at.map(|end| now + end.since(old.created_at));
        let expires_at = check_expiry(request.expires_at)?.or(renewed);
        self.require_level_3("rotating a token").await?;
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
    async fn issue_secret(
        &self,
        name: &str,
        grant: impl FnOnce([u8; 32]) -> Result<TokenGrant, ApiError>,
        conflict: impl FnOnce() -> ApiError,
    ) -> Result<v1::CreateTokenResponse, NotServed> {
        let Some(tls) = self.status.authenticator().tls() else { return Err(not_secured().into()) };
        let secret = listener::generate_token().ok_or_else(|| {
            ApiError::internal("cannot generate a token: the random number generator failed")
        })?;
        let grant = grant(listener::sha256(&secret))?;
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
        let mutation = Mutation::SetTokenGrant { name: name.into(), pass: None };
        self.ask::<Applied>(Request::Mutate(mutation)).await?;
        Ok(view(name, &grant))
    }
}

/// Validates the requested permissions, and returns them as a grant without a hash.
fn requested_grant(request: &v1::CreateTokenRequest) -> Result<TokenGrant, ApiError> {
    let check = |field, word: &str| {
        if word.is_empty() {
            return Err(ApiError::invalid(field, "must not be empty", "specify a name"));
        }
        check_name(field, word).map_err(|wrong| invalid_fields(&[wrong]))
    };
    check("name", &request.name)?;
    if request.name == "key" {
        let hint = "choose another name";
        return Err(ApiError::invalid(
            "name",
            "the name `key` is reserved for clients that use the cluster key",
            hint,
        ));
    }
    if request.name == dtask_core::state::NO_ACTOR {
        let detail = "the name `-` is reserved for audit entries that have no caller";
        return Err(ApiError::invalid("name", detail, "choose another name"));
    }
    request.types.iter().try_for_each(|kind| check("types", kind))?;
    request.queues.iter().try_for_each(|queue| check("queues", queue))?;
    check_queues(&request.queues)?;
    let role = role(request.role())?;
    if request.children && role != Role::Worker {
        let detail = format!("applies only to the worker role, not to {}", role.name());
        return Err(ApiError::invalid("children", detail, "omit it, or use the worker role"));
    }
    let words = request.types.len() + request.queues.len();
    if words > 0 && matches!(role, Role::Admin | Role::Metrics) {
        let hint = "omit types, queues and namespace, or choose another role";
        return Err(ApiError::invalid(
            "types",
            format!(
                "a token with the {} role cannot be limited to types, queues or a namespace",
                role.name()
            ),
            hint,
        ));
    }
    if words > limits::GRANT_SCOPE_MAX {
        let most = limits::GRANT_SCOPE_MAX;
        let hint = "split them across several tokens";
        return Err(ApiError::invalid(
            "types",
            format!("the token lists {words} types and queues, but the limit is {most}"),
            hint,
        ));
    }
    let expires_at = check_expiry(request.expires_at)?;
    let words = |words: &[String]| words.iter().map(|word| word.as_str().into()).collect();
    Ok(TokenGrant {
        hash: [0; 32],
        role,
        kinds: words(&request.types),
        queues: words(&request.queues),
        namespaced: request.queues.iter().any(|queue| queue.contains('/')),
        created_at: when::now(),
        expires_at,
        former: Vec::new(),
        children: request.children,
    })
}

/// Checks that a token's queues all lie in one namespace, which becomes the token's.
fn check_queues(queues: &[String]) -> Result<(), ApiError> {
    let home = queues.first().map_or("", |queue| namespace::of(queue));
    if !home.is_empty() {
        check_namespace("queues", home).map_err(|wrong| invalid_fields(&[wrong]))?;
    }
    for queue in queues {
        let own = namespace::local_name(home, queue);
        if namespace::of(queue) != home || own.contains('/') {
            let hint = "create a separate token for each namespace";
            return Err(ApiError::invalid(
                "queues",
                format!(
                    "{queue} is in another namespace; a token's queues must share one namespace"
                ),
                hint,
            ));
        }
        if own.contains(['*', ',']) && namespace::wildcard_prefix(queue).is_none() {
            let hint = "list each queue separately, or list none to allow all queues";
            return Err(ApiError::invalid(
                "queues",
                format!(
                    "{queue} contains `*` or `,`, but queue patterns and lists are not supported"
                ),
                hint,
            ));
        }
    }
    Ok(())
}

fn role(asked: v1::AccessRole) -> Result<Role, ApiError> {
    Ok(match asked {
        v1::AccessRole::Read => Role::Read,
        v1::AccessRole::Submit => Role::Submit,
        v1::AccessRole::Operate => Role::Operate,
        v1::AccessRole::Admin => Role::Admin,
        v1::AccessRole::Worker => Role::Worker,
        v1::AccessRole::Metrics => Role::Metrics,
        v1::AccessRole::Unspecified => {
            let hint = "use read, submit, operate, admin, worker or metrics";
            return Err(ApiError::invalid("role", "is required", hint));
        }
    })
}

pub(super) fn view(name: &str, grant: &TokenGrant) -> v1::AccessToken {
    let role = match grant.role {
        Role::Read => v1::AccessRole::Read,
        Role::Submit => v1::AccessRole::Submit,
        Role::Operate => v1::AccessRole::Operate,
        Role::Admin => v1::AccessRole::Admin,
        Role::Worker => v1::AccessRole::Worker,
        Role::Metrics => v1::AccessRole::Metrics,
    };
    let words = |words: &[Box<str>]| words.iter().map(ToString::to_string).collect();
    v1::AccessToken {
        name: name.to_owned(),
        role: role.into(),
        types: words(&grant.kinds),
        queues: words(&grant.queues),
        created_at: grant.created_at.as_micros(),
        expires_at: grant.expires_at.map(Timestamp::as_micros),
        overlap_ends_at: grant
            .former
            .iter()
            .map(|it| it.until)
            .max()
            .filter(|end| *end > when::now())
            .map(Timestamp::as_micros),
        children: grant.children,
        ..v1::AccessToken::default()
    }
}

fn check_expiry(at: Option<i64>) -> Result<Option<Timestamp>, ApiError> {
    let expires_at = at.map(Timestamp::from_micros);
    if expires_at.is_some_and(|expires_at| expires_at <= when::now()) {
        let hint = "use a future time, or omit it for a token that never expires";
        return Err(ApiError::invalid("expires_at", "is in the past", hint));
    }
    Ok(expires_at)
}

fn not_secured() -> ApiError {
    let detail = "access tokens require a secured cluster, but this cluster has no authentication; \
                  start its nodes with --cluster-key FILE";
    ApiError::new(Code::FailedPrecondition, Reason::NoClusterKey, detail)
}
