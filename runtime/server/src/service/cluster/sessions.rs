//! Creates, lists and ends sessions (P12.11). The node that has verified a login asks the leader
//! for the session, on its own authority.

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::{Mutation, Request};
use dtask_core::grant::{Session, SessionKind, TokenGrant};
use dtask_core::limits::SESSIONS_MAX;
use dtask_proto::v1;
use futures_util::future::try_join_all;
use tokio::sync::MutexGuard;
use tonic::Code;

use crate::convert::grant::{requested_grant, view};
use crate::edge::context::{Caller, RequestContext};
use crate::edge::secrets;
use crate::edge::users::{self, Proof};
use crate::service::replies::Applied;
use crate::service::{Api, NotServed, Service, op};

/// From this many sessions on, logins take turns, so that one cannot take the place that another
/// has freed. The margin is for the logins that are already in progress.
const CROWDED: usize = SESSIONS_MAX - 500;

impl Service {
    /// Creates a session for a login that this node has verified. The grant's name is the subject.
    pub(crate) async fn log_in(
        self: &std::sync::Arc<Self>,
        mut grant: v1::CreateTokenRequest,
        kind: SessionKind,
        proof: Proof,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        let api = self.api(RequestContext::new(Caller::ClusterKey));
        let parent = match proof {
            Proof::Token(hash) => hash,
            Proof::User(user) => {
                grant.name = format!("{}#{user}", grant.name);
                None
            }
        };
        let request = v1::CreateSessionRequest {
            grant: Some(grant),
            kind: kind.name().to_owned(),
            parent: parent.map(|hash| hash.to_vec().into()),
        };
        let created = api.call::<op::CreateSession>(request).await?;
        // The client's next request comes to this node, which must know the session by then.
        api.read_barrier().await?;
        Ok(created)
    }

    /// Revokes the session whose secret has this hash, if there is one.
    pub(crate) async fn log_out(
        self: &std::sync::Arc<Self>,
        hash: [u8; 32],
    ) -> Result<(), ApiError> {
        if self.status.authenticator().end_local_session(&hash) {
            return Ok(());
        }
        let api = self.api(RequestContext::new(Caller::ClusterKey));
        let holder = || self.status.authenticator().holder(&hash);
        if holder().is_none() {
            api.read_barrier().await?;
        }
        if holder().is_some_and(|it| it.grant.session.is_some()) {
            api.call::<op::EndSession>(v1::EndSessionRequest { hash: hash.to_vec().into() })
                .await?;
            api.read_barrier().await?;
        }
        Ok(())
    }
}

impl Api {
    pub(in crate::service) async fn create_session(
        &self,
        request: &v1::CreateSessionRequest,
    ) -> Result<v1::CreateTokenResponse, NotServed> {
        let kind = SessionKind::ALL.into_iter().find(|kind| kind.name() == request.kind);
        let (Some(asked), Some(kind)) = (&request.grant, kind) else {
            return Err(ApiError::internal("a node asked for a malformed session").into());
        };
        let authenticator = self.status.authenticator();
        let parent = request.parent.as_deref().map(hash_of).transpose()?;
        // Only an access token's name can contain a `#` of its own.
        let (subject, prefix) = match asked.name.split_once('#').filter(|_| parent.is_none()) {
            Some((subject, _)) => (subject, format!("{}-", asked.name)),
            None => (&*asked.name, format!("{}#", asked.name)),
        };
        if parent.is_none() && authenticator.has_grant(subject) {
            let detail = format!(
                "an access token is named {subject}, so the audit log could not tell it from this \
                 login; revoke that token, or rename the provider"
            );
            return Err(ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail).into());
        }
        authenticator.logins.count(subject)?;
        let session = Session { kind, subject: subject.into(), parent };
        let random = secrets::generate_token().map(|it| secrets::sha256(&it));
        let name = prefix + &hex::encode(&random.unwrap_or_default()[..8]);
        let grant =
            requested_grant(&v1::CreateTokenRequest { name: subject.to_owned(), ..asked.clone() })?;
        let _turn = self.make_room_for(&name, &session).await?;
        let grant = |hash| Ok(TokenGrant { hash, session: Some(Box::new(session)), ..grant });
        self.issue_secret(&name, grant, || ApiError::busy("the session's name is taken")).await
    }

    /// If the session table is full, ends a session of its largest holder. The guard reserves the
    /// free place.
    async fn make_room_for(
        &self,
        name: &str,
        session: &Session,
    ) -> Result<Option<MutexGuard<'_, ()>>, NotServed> {
        let authenticator = self.status.authenticator();
        let (grants, now) = (authenticator.grants(), when::now());
        if grants.values().filter(|it| it.session.is_some() && it.is_valid(now)).count() < CROWDED {
            return Ok(None);
        }
        drop(grants);
        let turn = authenticator.crowded_login.lock().await;
        self.read_barrier().await?;
        let grants = authenticator.grants();
        if let Some(displaced) = users::displaced_by(&grants, (name, session), when::now()) {
            self.remove_grant(displaced).await?;
            tracing::warn!(displaced, "the session table is full, so a login has ended a session");
        }
        Ok(Some(turn))
    }

    /// The `iss` claim of the provider with this name, or else the name.
    fn issuer_id(&self, name: &str) -> String {
        #[cfg(not(madsim))]
        if let Some(id) = self.status.authenticator().sso.get().and_then(|it| it.issuer_id(name)) {
            return id.to_owned();
        }
        name.to_owned()
    }

    /// The session revokes itself, so that the audit log names its subject.
    pub(in crate::service) async fn end_session(
        &self,
        request: &v1::EndSessionRequest,
    ) -> Result<v1::EndSessionResponse, NotServed> {
        let holder = self.status.authenticator().holder(&hash_of(&request.hash)?);
        let is_active = |grant: &TokenGrant| grant.session.is_some() && grant.is_valid(when::now());
        if let Some(holder) = holder.filter(|it| is_active(&it.grant)) {
            let name = holder.principal.name.clone();
            let mut context = RequestContext::new(Caller::Token(holder));
            context.forwarded = self.context.forwarded;
            self.service.api(context).remove_grant(&name).await?;
        }
        Ok(v1::EndSessionResponse {})
    }

    pub(in crate::service) async fn sessions(
        &self,
        request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, ApiError> {
        self.read_barrier().await?;
        let (grants, now) = (self.status.authenticator().grants(), when::now());
        let selected = users::sessions_of(&grants, &request.subject, |it| self.issuer_id(it));
        let sessions = grants.iter().filter_map(|(name, grant)| {
            let session = grant.session.as_deref().filter(|_| grant.is_valid(now))?;
            let v1::AccessToken { name, role, types, queues, created_at, expires_at, .. } =
                view(name, grant);
            let (subject, kind) = (session.subject.to_string(), session.kind.name().to_owned());
            let expires_at = expires_at?;
            (request.subject.is_empty() || selected.contains(&*name)).then_some(v1::LoginSession {
                name,
                subject,
                kind,
                role,
                types,
                queues,
                created_at,
                expires_at,
            })
        });
        Ok(v1::ListSessionsResponse { sessions: sessions.collect() })
    }

    pub(in crate::service) async fn revoke_sessions(
        &self,
        request: &v1::RevokeSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, NotServed> {
        if request.subject.is_empty() {
            let hint = "`dtask token sessions` lists the subjects";
            return Err(ApiError::invalid("subject", "is required", hint).into());
        }
        let found = self.sessions(v1::ListSessionsRequest { subject: request.subject.clone() });
        let found = found.await?;
        // The caller's own session goes last, because it authorizes the other revocations.
        let own = self.context.token().map(|holder| &*holder.principal.name);
        let names = found.sessions.iter().map(|session| session.name.as_str());
        let (last, first): (Vec<_>, Vec<_>) = names.partition(|name| Some(*name) == own);
        for names in [first, last] {
            try_join_all(Vec::from_iter(names.into_iter().map(|it| self.remove_grant(it)))).await?;
        }
        Ok(found)
    }

    pub(super) async fn remove_grant(&self, name: &str) -> Result<(), NotServed> {
        let mutation = Mutation::SetTokenGrant { name: name.into(), pass: None };
        self.ask::<Applied>(Request::Mutate(mutation)).await.map(drop)
    }
}

fn hash_of(bytes: &[u8]) -> Result<[u8; 32], ApiError> {
    bytes.try_into().map_err(|_| ApiError::internal("a node sent a malformed hash"))
}
