//! The server side of `WorkerService.Session`. Each stream becomes a numbered session of the node:
//! the worker's frames are its inputs, and the node's frames are the responses.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::grant::TokenGrant;
use dtask_core::id::SessionId;
use dtask_core::namespace;
use dtask_core::node::Input;
use dtask_core::spec::durable::JournalWrite;
use dtask_core::wire::worker as codec;
use dtask_proto::v1;
use dtask_proto::v1::worker_service_server::WorkerService;
use futures_util::Stream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use super::{api, children};
use crate::edge::secrets;
use crate::edge::turns::{Party, SMALL_BYTES, take_turn};
use crate::host::session::FrameReceiver;
use crate::service::{Api, Service};

/// How long a new session may take to send its `Hello`.
const HELLO_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct WorkerGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl WorkerService for WorkerGrpc {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<v1::LeaderToWorker, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerToLeader>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let stopping = |_| Status::unavailable("the node is shutting down");
        let api = api(&self.0, &request)?;
        api.recheck_token()?;
        let quota = api.context().quota.clone();
        let (session, frames) = api.node().open_session(quota).await.map_err(stopping)?;
        let (refuse, refused) = oneshot::channel();
        tokio::spawn(receive(api, session, request.into_inner(), refuse));
        Ok(Response::new(Box::pin(OutgoingFrames { frames, refused: Some(refused) })))
    }
}

/// Feeds a worker's frames to the node until the stream ends or breaks its rules.
async fn receive(
    api: Api,
    session: SessionId,
    mut frames: Streaming<v1::WorkerToLeader>,
    refuse: oneshot::Sender<LeaderFrame>,
) {
    let (node, context) = (api.node(), api.context());
    let (mut greeted, token) = (false, context.token());
    loop {
        let next = frames.message();
        let next =
            if greeted { next.await } else { timeout(HELLO_MAX, next).await.unwrap_or(Ok(None)) };
        let message = match next {
            Ok(Some(message)) => message,
            Ok(None) => break,
            Err(status) => {
                tracing::debug!(
                    session = session.0,
                    error = status.message(),
                    "worker session failed"
                );
                break;
            }
        };
        if let Some(v1::worker_to_leader::Frame::Hello(hello)) = &message.frame
            && hello.durable
            && !hello.reads_key_run
        {
            tracing::warn!(
                worker = ?hello.name.chars().take(128).collect::<String>(),
                "a worker's SDK is older than 0.4.0, so it gets no durable tasks; upgrade it"
            );
        }
        let mut frame = match codec::decode_worker_frame(message) {
            Ok((named, frame)) if is_in_order(session, greeted, named, &frame) => frame,
            Ok((named, _)) => {
                tracing::warn!(
                    session = session.0,
                    ?named,
                    "closing a worker session: the worker sent a frame out of order or for another \
                     session"
                );
                break;
            }
            Err(error) => {
                tracing::warn!(
                    session = session.0, %error,
                    "closing a worker's connection because it sent an invalid message; check that \
                     the worker uses a supported SDK version"
                );
                break;
            }
        };
        if !std::mem::replace(&mut greeted, true) {
            api.status().election().wait().await;
        }
        if let WorkerFrame::Hello(hello) = &mut frame
            && let Err(reason) =
                resolve_queues(hello, context.namespace.as_deref(), token.map(|it| &it.grant))
        {
            let _gone = refuse.send(LeaderFrame::Refused { reason: reason.into() });
            break;
        }
        if let (WorkerFrame::Hello(hello), Some(token)) = (&frame, token) {
            // A worker chooses its own name, so log the token too, in case it was stolen.
            tracing::info!(
                worker = &*hello.name,
                token = &*token.principal.name,
                "worker authenticated"
            );
        }
        if context.quota.is_some()
            && matches!(frame, WorkerFrame::Hello(_) | WorkerFrame::Heartbeat { .. })
        {
            // These frames are small, but make the leader examine queues or leases.
            take_turn(Party::Workers(context.principal()), SMALL_BYTES).await;
        }
        if let WorkerFrame::Writes(writes) = &mut frame
            && !check_writes(writes, &api).await
        {
            break;
        }
        if node.send(Input::Worker { session, frame }).await.is_err() {
            return;
        }
    }
    // The host then drops the session's sender, which ends the response stream.
    let _stopping = node.send(Input::WorkerDisconnected { session }).await;
}

/// Checks the tasks that journal writes define. Returns false if the worker's access token is no
/// longer valid, because its connection is closed only after a delay.
async fn check_writes(writes: &mut [JournalWrite], api: &Api) -> bool {
    let (context, mut has_tasks) = (api.context(), false);
    for write in writes.iter_mut().filter(|write| !write.changes.tasks.is_empty()) {
        if context.quota.is_some() {
            let bytes = SMALL_BYTES.max(write.changes.size_bytes() as u64);
            take_turn(Party::Workers(context.principal()), bytes).await;
        }
        children::check_tasks(&mut write.changes, context);
        has_tasks = true;
    }
    !has_tasks || api.recheck_token().is_ok()
}

/// The `Hello` must come first, once, and without a session id. Every later frame must name its
/// session (P7.2).
fn is_in_order(
    session: SessionId,
    greeted: bool,
    named: Option<SessionId>,
    frame: &WorkerFrame,
) -> bool {
    match frame {
        WorkerFrame::Hello(_) => !greeted && named.is_none(),
        WorkerFrame::Heartbeat { .. }
        | WorkerFrame::Started(_)
        | WorkerFrame::Reports(_)
        | WorkerFrame::Output { .. }
        | WorkerFrame::Save { .. }
        | WorkerFrame::Writes(_)
        | WorkerFrame::Progress(_)
        | WorkerFrame::Draining => greeted && named == Some(session),
    }
}

/// Qualifies a worker's queues with its namespace, and checks them against its access token. If
/// neither lists a queue, the worker serves the whole namespace.
fn resolve_queues(
    hello: &mut Hello,
    home: Option<&str>,
    grant: Option<&TokenGrant>,
) -> Result<(), String> {
    if let Some(home) = home {
        if hello.queues.is_empty() && grant.is_none_or(|grant| grant.queues.is_empty()) {
            hello.queues.push(namespace::WILDCARD.into());
        }
        hello.queues.iter_mut().for_each(|queue| *queue = namespace::qualify(home, queue).into());
    }
    grant.map_or(Ok(()), |grant| apply_scope(hello, grant))
}

/// Upholds P12.6: a worker serves only the types and queues that its access token allows. A worker
/// that lists no queues gets the token's.
fn apply_scope(hello: &mut Hello, grant: &TokenGrant) -> Result<(), String> {
    if let Some(kind) = hello.kinds.iter().find(|kind| !grant.can_start(kind)) {
        return Err(format!(
            "the worker's access token does not allow task type {kind}; remove that handler, or \
             use a token that allows the type"
        ));
    }
    if let Some(queue) = hello.queues.iter().find(|queue| !grant.covers_queue(queue)) {
        return Err(format!(
            "the worker's access token does not allow queue {queue}; remove that queue, or use a \
             token that allows it"
        ));
    }
    if hello.queues.is_empty() {
        hello.queues.clone_from(&grant.queues);
    }
    // Bind the instance id to the token, so that an id found in a backup cannot be used to
    // impersonate its worker.
    let hash = secrets::sha256(&format!("{:x?} {}", grant.hash, hello.instance.0));
    hello.instance.0 = u64::from_le_bytes(std::array::from_fn(|place| hash[place])) >> 2 | 1;
    Ok(())
}

struct OutgoingFrames {
    frames: FrameReceiver,
    /// Delivers a final `Refused` frame if the worker's `Hello` exceeds its token's scope.
    refused: Option<oneshot::Receiver<LeaderFrame>>,
}

impl Stream for OutgoingFrames {
    type Item = Result<v1::LeaderToWorker, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(refused) = &mut self.refused
            && let Poll::Ready(text) = Pin::new(refused).poll(context)
        {
            self.refused = None;
            if let Ok(frame) = text {
                return Poll::Ready(Some(Ok(codec::encode_leader_frame(frame))));
            }
        }
        self.frames.poll_recv(context).map(|frame| Some(Ok(codec::encode_leader_frame(frame?))))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::grant::Role;
    use dtask_core::id::InstanceId;

    use super::*;

    fn words(words: &[&str]) -> Vec<Box<str>> {
        words.iter().map(|&word| word.into()).collect()
    }

    /// The `Hello` of a worker in namespace `shop` that lists `named`, with a token for `queues`.
    /// `None` if it is refused.
    fn resolved(named: &[&str], token: u8, queues: &[&str]) -> Option<Hello> {
        let (kinds, created_at, expires_at) = Default::default();
        let grant = TokenGrant {
            hash: [token; 32],
            role: Role::Worker,
            kinds,
            queues: words(queues),
            namespaced: true,
            created_at,
            expires_at,
            former: Vec::new(),
            children: false,
            session: None,
        };
        let (name, slots, kinds, labels, tokens, draining, lease) = Default::default();
        let (instance, queues) = (InstanceId(7), words(named));
        let mut hello = Hello {
            name,
            instance,
            slots,
            kinds,
            queues,
            labels,
            tokens,
            draining,
            lease,
            durable: false,
            app: "".into(),
            urls: None,
        };
        resolve_queues(&mut hello, Some("shop"), Some(&grant)).ok().map(|()| hello)
    }

    #[test]
    fn instance_id_is_bound_to_its_token() {
        let instance = |token| resolved(&[], token, &[]).expect("it may serve all").instance;
        assert_eq!(instance(1), instance(1));
        assert_ne!(instance(1), instance(2));
    }

    #[test]
    fn worker_serves_only_its_namespace_and_its_tokens_queues() {
        let served = |named: &[&str], own: &[&str]| resolved(named, 1, own).map(|it| it.queues);
        assert_eq!(served(&[], &[]), Some(words(&["shop/*"])));
        assert_eq!(served(&[], &["shop/mail"]), Some(words(&["shop/mail"])));
        assert_eq!(served(&["mail"], &["shop/*"]), Some(words(&["shop/mail"])));
        assert_eq!(served(&["bank/*"], &["shop/*"]), Some(words(&["shop/bank/*"])));
        assert_eq!(served(&["*"], &["shop/mail"]), None);
    }
}
