//! Creates, lists and revokes access tokens. The cluster replicates only each token's hash and
//! permissions (P12.1).

use dtask_client::api::{Fault, Reason, when};
use dtask_core::ask::{Mutation, Reply, Request};
use dtask_core::pass::{Pass, Role};
use dtask_core::spec::draft::check_name;
use dtask_core::spec::home::check_namespace;
use dtask_core::time::Timestamp;
use dtask_core::{limits, namespace};
use dtask_proto::v1;
use dtask_proto::v1::access_service_client::AccessServiceClient;
use tonic::Code;

use crate::convert::spec::wrong_fields;
use crate::edge::listener;
use crate::service::{Api, No, odd};

impl Api {
    /// Creates an access token. This response is the only place where its secret appears.
    pub async fn create_token(
        &self,
        mut request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, Fault> {
        if request.queues.is_empty() && self.context.namespace.is_some() {
            request.queues.push(namespace::ALL.into());
        }
        self.qualify(&mut Vec::from_iter(&mut request.queues));
        let made = self.make_token(&request).await;
        let forward = |channel| async move {
            AccessServiceClient::new(channel).create_token(self.signed(request)).await
        };
        self.or_leader_over(made, forward).await
    }

    async fn make_token(
        &self,
        request: &v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, No> {
        let Some(locks) = self.status.door().locks() else { return Err(stands_open().into()) };
        let secret = listener::fresh_token().ok_or_else(|| {
            Fault::internal("cannot generate a token: the random number generator failed")
        })?;
        let pass = Pass { hash: listener::sha256(&secret), ..asked_for(request)? };
        let name = &request.name;
        let question = Request::Mutate(Mutation::Pass {
            name: (**name).into(),
            pass: Some(Box::new(pass.clone())),
        });
        match self.put(question).await.map_err(named_before)? {
            Reply::Applied { .. } => {}
            reply => return Err(odd(&reply).into()),
        }
        let nodes = self.cluster().await?.nodes.into_iter().map(|node| node.grpc);
        Ok(v1::CreateTokenResponse {
            token: Some(view(name, &pass)),
            secret,
            authority: locks.authorities().to_owned(),
            servers: nodes.filter(|at| !at.is_empty()).collect(),
        })
    }

    /// Lists all access tokens, sorted by name.
    pub async fn tokens(&self) -> Result<v1::ListTokensResponse, Fault> {
        self.applied().await?;
        let passes = self.status.door().passes();
        let tokens = passes.iter().map(|(name, pass)| view(name, pass)).collect();
        Ok(v1::ListTokensResponse { tokens })
    }

    pub async fn revoke_token(
        &self,
        request: v1::RevokeTokenRequest,
    ) -> Result<v1::AccessToken, Fault> {
        let gone = self.take_back(&request.name).await;
        let forward = |channel| async move {
            AccessServiceClient::new(channel).revoke_token(self.signed(request)).await
        };
        self.or_leader_over(gone, forward).await
    }

    async fn take_back(&self, name: &str) -> Result<v1::AccessToken, No> {
        self.applied().await?;
        let passes = self.status.door().passes();
        let Some(pass) = passes.get(name) else {
            let detail = format!("access token {name:?} not found");
            return Err(Fault::new(Code::NotFound, Reason::NotFound, detail).into());
        };
        match self.put(Request::Mutate(Mutation::Pass { name: name.into(), pass: None })).await? {
            Reply::Applied { .. } => Ok(view(name, pass)),
            reply => Err(odd(&reply).into()),
        }
    }
}

/// Validates the requested permissions, and returns them as a grant without a hash.
fn asked_for(request: &v1::CreateTokenRequest) -> Result<Pass, Fault> {
    let check = |field, word: &str| {
        if word.is_empty() {
            return Err(Fault::invalid(field, "must not be empty", "specify a name"));
        }
        check_name(field, word).map_err(|wrong| wrong_fields(&[wrong]))
    };
    check("name", &request.name)?;
    if request.name == "key" {
        let hint = "choose another name";
        return Err(Fault::invalid(
            "name",
            "the name `key` is reserved for clients that use the cluster key",
            hint,
        ));
    }
    request.types.iter().try_for_each(|kind| check("types", kind))?;
    request.queues.iter().try_for_each(|queue| check("queues", queue))?;
    check_queues(&request.queues)?;
    let role = role(request.role())?;
    let words = request.types.len() + request.queues.len();
    if words > 0 && matches!(role, Role::Admin | Role::Metrics) {
        let hint = "omit types, queues and namespace, or choose another role";
        return Err(Fault::invalid(
            "types",
            format!(
                "a token with the {} role cannot be limited to types, queues or a namespace",
                role.name()
            ),
            hint,
        ));
    }
    if words > limits::PASS_WORDS_MAX {
        let most = limits::PASS_WORDS_MAX;
        let hint = "split them across several tokens";
        return Err(Fault::invalid(
            "types",
            format!("the token lists {words} types and queues, but the limit is {most}"),
            hint,
        ));
    }
    let until = request.expires_at.map(Timestamp::from_micros);
    if until.is_some_and(|until| until <= when::now()) {
        let hint = "use a future time, or omit it for a token that never expires";
        return Err(Fault::invalid("expires_at", "is in the past", hint));
    }
    let words = |words: &[String]| words.iter().map(|word| word.as_str().into()).collect();
    Ok(Pass {
        hash: [0; 32],
        role,
        kinds: words(&request.types),
        queues: words(&request.queues),
        inside: request.queues.iter().any(|queue| queue.contains('/')),
        made_at: when::now(),
        until,
    })
}

/// Checks that a token's queues all lie in one namespace, which becomes the token's.
fn check_queues(queues: &[String]) -> Result<(), Fault> {
    let home = queues.first().map_or("", |queue| namespace::of(queue));
    if !home.is_empty() {
        check_namespace("queues", home).map_err(|wrong| wrong_fields(&[wrong]))?;
    }
    for queue in queues {
        let own = namespace::short(home, queue);
        if namespace::of(queue) != home || own.contains('/') {
            let hint = "create a separate token for each namespace";
            return Err(Fault::invalid(
                "queues",
                format!(
                    "{queue} is in another namespace; a token's queues must share one namespace"
                ),
                hint,
            ));
        }
        if own.contains(['*', ',']) && namespace::stem(queue).is_none() {
            let hint = "list each queue separately, or list none to allow all queues";
            return Err(Fault::invalid(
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

fn role(asked: v1::AccessRole) -> Result<Role, Fault> {
    Ok(match asked {
        v1::AccessRole::Read => Role::Read,
        v1::AccessRole::Submit => Role::Submit,
        v1::AccessRole::Operate => Role::Operate,
        v1::AccessRole::Admin => Role::Admin,
        v1::AccessRole::Worker => Role::Worker,
        v1::AccessRole::Metrics => Role::Metrics,
        v1::AccessRole::Unspecified => {
            let hint = "use read, submit, operate, admin, worker or metrics";
            return Err(Fault::invalid("role", "is required", hint));
        }
    })
}

fn view(name: &str, pass: &Pass) -> v1::AccessToken {
    let role = match pass.role {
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
        types: words(&pass.kinds),
        queues: words(&pass.queues),
        created_at: pass.made_at.as_micros(),
        expires_at: pass.until.map(Timestamp::as_micros),
    }
}

/// Rewords an id conflict, whose message assumes that the id is a task's.
fn named_before(no: No) -> No {
    match no {
        No::Refused(Fault(error)) if error.reason == Reason::IdConflict.word() => {
            let hint = "revoke the existing token first, or choose another name";
            Fault::invalid("name", "an access token with this name already exists", hint).into()
        }
        other => other,
    }
}

fn stands_open() -> Fault {
    let detail = "access tokens require a secured cluster, but this cluster has no authentication; \
                  start its nodes with --cluster-key FILE";
    Fault::new(Code::FailedPrecondition, Reason::NoClusterKey, detail)
}
