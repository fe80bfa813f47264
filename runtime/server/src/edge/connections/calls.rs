//! Tracks one request from admission until its response is sent, and charges its memory to the
//! node's limits and the token's quota.
//!
//! A request becomes *active* once its body is complete or its response has begun. Until then, its
//! connection counts as idle and can be evicted.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dtask_client::api::Fault;
use dtask_core::limits::{BODY_MAX, MESSAGE_BYTES_MAX, PLAIN_REQUEST_BYTES_MAX};
use dtask_core::pass::Role;
use dtask_proto::Rpc;
use futures_util::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, COOKIE};
use hyper::{Request, Response, Uri, Version};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;
use tokio::time::Sleep;
use tonic::Status;
use tower::{Layer, Service};

use super::messages::Messages;
use super::shares::lock;
use super::{Crowded, Guest};
use crate::edge::authz::{self, Permission};
use crate::edge::context::RequestContext;
use crate::edge::quota::{Tab, Weight};

/// The fixed memory cost of a request: its task, stream and headers.
const CALL_BYTES: usize = 8 << 10;

/// A token's gRPC message up to this size is decoded at once. A larger one needs one pacing permit
/// for every `PERMIT_BYTES`.
const READ_AT_ONCE_BYTES: usize = 1 << 10;
const TURN_BYTES: usize = 4 << 10;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Determines which limits apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A client's read, or a write without a payload.
    Plain,
    /// A client's request that can carry payloads.
    Laden,
    /// A client's log or event stream.
    Stream,
    /// A request from another node, a worker or a monitor. It does not count against the limits for
    /// clients; the node's inbox provides its backpressure.
    Machine,
}

impl From<Rpc> for Kind {
    fn from(rpc: Rpc) -> Self {
        use Rpc::{AppendEntries, InstallSnapshot, Join, Session, Vote};
        use Rpc::{RetryTask, SubmitStream, SubmitTask, SubmitTasks, TriggerTask, UpdateTask};
        match rpc {
            AppendEntries | Vote | InstallSnapshot | Join | Session => Self::Machine,
            SubmitTask | SubmitTasks | SubmitStream | UpdateTask | TriggerTask | RetryTask => {
                Self::Laden
            }
            // It can list 10,000 ids.
            Rpc::ActOnTasks => Self::Laden,
            Rpc::StreamLogs | Rpc::AttachLogs | Rpc::WatchEvents => Self::Stream,
            _ => Self::Plain,
        }
    }
}

/// An admitted request. Its resources are released when the last reference is dropped.
#[derive(Debug)]
pub struct Call {
    guest: Arc<Guest>,
    context: RequestContext,
    kind: Kind,
    /// The quota that is charged for unread responses. `None` on a connection that a forwarding
    /// node shares between clients.
    tab: Option<Arc<Tab>>,
    /// The fixed cost plus the largest message so far, because a stream's buffer never shrinks.
    held: Mutex<Weight>,
    _place: Option<OwnedSemaphorePermit>,
    works: AtomicBool,
    /// The request bytes that count against the node's limit.
    bytes: AtomicUsize,
    refused: OnceLock<Crowded>,
}

impl Call {
    /// # Errors
    ///
    /// The token has nearly used up its memory quota, or has too many streams.
    pub fn new(
        guest: Arc<Guest>,
        kind: Kind,
        context: RequestContext,
    ) -> Result<Arc<Self>, Crowded> {
        if kind != Kind::Machine
            && context.quota.as_ref().is_some_and(|tab| tab.share.is_nearly_spent())
        {
            return Err(Crowded::Held);
        }
        let streams = context.quota.as_ref().filter(|_| kind == Kind::Stream);
        let place = streams.map(|tab| tab.share.streams.clone().try_acquire_owned()).transpose();
        let place = place.map_err(|_| Crowded::Streams(guest.room.streams_max()))?;
        Ok(Self::with(guest, kind, context, place))
    }

    fn with(
        guest: Arc<Guest>,
        kind: Kind,
        mut context: RequestContext,
        _place: Option<OwnedSemaphorePermit>,
    ) -> Arc<Self> {
        // A forwarding node charges requests itself, and sends all but streams over one shared
        // connection.
        let is_own = kind == Kind::Stream || !guest.shows_key.load(Ordering::Relaxed);
        if !is_own {
            // Memory held here counts against the token's quota, but never closes the shared
            // connection.
            context.quota = context.quota.map(|tab| Tab::new(tab.share.clone()));
        }
        let tab = context.quota.clone().filter(|_| is_own);
        let held = Mutex::new(Weight::on(tab.as_ref(), CALL_BYTES));
        let (works, bytes, refused) = Default::default();
        Arc::new(Self { guest, context, kind, tab, held, _place, works, bytes, refused })
    }

    fn is_caller(&self) -> bool {
        self.kind != Kind::Machine
    }

    pub(crate) const fn context(&self) -> &RequestContext {
        &self.context
    }

    /// Marks the request as active, which protects its connection from eviction until it ends.
    pub fn work(&self) -> Result<(), Crowded> {
        if self.works.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.guest.work(self.is_caller(), &self.context.caller).map_err(|crowded| {
            self.works.store(false, Ordering::Relaxed);
            self.refuse(crowded)
        })
    }

    /// The reason, if the request was refused while its body was being read.
    pub fn refused(&self) -> Option<Crowded> {
        self.refused.get().copied()
    }

    /// Releases the bytes of a stream's messages that have been processed.
    pub(crate) fn release(&self, bytes: usize) {
        let take = |held: usize| Some(held.saturating_sub(bytes));
        let held = self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        self.guest.room.release(held.unwrap_or_default().min(bytes), &self.context);
    }

    /// Checks and charges the announced length of the next gRPC message.
    fn expect(&self, bytes: usize) -> Result<(), Status> {
        if matches!(self.kind, Kind::Plain | Kind::Stream) && bytes > PLAIN_REQUEST_BYTES_MAX {
            let detail = format!(
                "the request has {bytes} bytes, but the limit is {PLAIN_REQUEST_BYTES_MAX}"
            );
            return Err(Fault::invalid(
                "request",
                detail,
                "send a smaller request; this method does not accept a payload",
            )
            .into_status());
        }
        // tonic refuses a message above the maximum size when it decodes it.
        let Some(tab) = self.tab.as_ref().filter(|_| bytes <= MESSAGE_BYTES_MAX) else {
            return Ok(());
        };
        // Thousands of messages can be announced before the limiter closes any connection.
        let mut held = lock(&self.held);
        if bytes > CALL_BYTES.max(held.bytes()) && tab.share.excess() > 0 {
            return Err(full(self.refuse(Crowded::Held)));
        }
        held.at_least(CALL_BYTES + bytes);
        Ok(())
    }

    fn weigh(&self, bytes: usize) -> Result<(), Crowded> {
        if self.is_caller() {
            self.guest.room.weigh(bytes, &self.context).map_err(|crowded| self.refuse(crowded))?;
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    fn refuse(&self, crowded: Crowded) -> Crowded {
        if let Some(token) = self.context.caller.name().filter(|_| self.guest.room.may_tell()) {
            tracing::warn!(
                token,
                ?crowded,
                "request rejected: a node limit or an access token's quota was reached"
            );
        }
        *self.refused.get_or_init(|| crowded)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.guest.room.release(*self.bytes.get_mut(), &self.context);
        if *self.works.get_mut() {
            self.guest.rest(self.is_caller());
        }
    }
}

/// A request body that is charged, paced and timed out as it arrives.
pub struct Received<B> {
    body: B,
    call: Arc<Call>,
    /// The deadline for the rest of the body. It starts when the body first has to be waited for.
    patience: Option<Pin<Box<Sleep>>>,
    /// `None` unless the request is gRPC.
    messages: Option<Messages>,
    /// The last frame of a large message, held until it gets its pacing permits. Decoding 500 kB
    /// can take 100 ms.
    paced: Option<(Frame<Bytes>, JoinHandle<()>)>,
}

impl<B> Received<B> {
    pub const fn new(body: B, call: Arc<Call>) -> Self {
        Self { body, call, patience: None, messages: None, paced: None }
    }
}

impl<B> Body for Received<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Error>,
{
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        if let Some((_, turn)) = &mut this.paced {
            let _or_the_node_stops = ready!(Pin::new(turn).poll(context));
            return Poll::Ready(this.paced.take().map(|(frame, _)| Ok(frame)));
        }
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            // A request that is already active is a stream, which may be idle.
            if this.call.works.load(Ordering::Relaxed) {
                return Poll::Pending;
            }
            let patience =
                this.patience.get_or_insert_with(|| Box::pin(tokio::time::sleep(BODY_MAX)));
            ready!(patience.as_mut().poll(context));
            return Poll::Ready(Some(Err(Box::new(io::Error::from(ErrorKind::TimedOut)))));
        };
        let Some(frame) = frame.transpose().map_err(Into::<Error>::into)? else {
            this.call.work().map_err(full)?;
            return Poll::Ready(None);
        };
        let data = frame.data_ref().map_or(&[][..], |data| data);
        this.call.weigh(data.len()).map_err(full)?;
        let said = this.messages.as_mut().map(|messages| messages.read(data)).unwrap_or_default();
        this.call.expect(said.longest)?;
        if this.body.is_end_stream() {
            this.call.work().map_err(full)?;
        }
        if let Some(tab) =
            this.call.context.quota.as_ref().filter(|_| said.whole > READ_AT_ONCE_BYTES)
        {
            // In its own task, because a stream that is not polled must not keep the permits.
            let (share, turns) = (tab.share.clone(), said.whole.div_ceil(TURN_BYTES));
            this.paced = Some((frame, tokio::spawn(async move { share.pace(turns).await })));
            return Pin::new(this).poll_frame(context);
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.paced.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// tonic passes a `Status` in a body error on to the client unchanged.
fn full(crowded: Crowded) -> Status {
    Fault::from(crowded).into_status()
}

/// A response body whose bytes are charged until they have been sent.
pub struct Answered<B> {
    body: B,
    call: Arc<Call>,
    /// The memory for sending it: a compressor, or a buffer for its largest message.
    beside: Weight,
}

/// Response bytes that stay charged until the transport drops them.
struct Unread {
    bytes: Bytes,
    _weight: Weight,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<B> Answered<B> {
    /// `overhead` is the fixed memory needed to send the body, such as that of a compressor.
    pub fn new(body: B, call: Arc<Call>, beside: usize) -> Self {
        Self { body, beside: Weight::on(call.tab.as_ref(), beside), call }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Answered<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        let frame = Pin::new(&mut this.body).poll_frame(context);
        let Some(tab) = &this.call.tab else { return frame };
        let weigh = |bytes: Bytes| {
            this.beside.at_least(bytes.len());
            Bytes::from_owner(Unread { _weight: Weight::on(Some(tab), bytes.len()), bytes })
        };
        frame.map_ok(|frame| frame.map_data(weigh))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A tower layer that authenticates gRPC requests and applies the limits. It must wrap every
/// service.
#[derive(Clone, Copy, Debug)]
pub struct Watch;

/// The service that [`Watch`] produces.
#[derive(Clone, Debug)]
pub struct Watched<S>(S);

impl<S> Layer<S> for Watch {
    type Service = Watched<S>;

    fn layer(&self, services: S) -> Watched<S> {
        Watched(services)
    }
}

impl<S, A> Service<Request<tonic::body::Body>> for Watched<S>
where
    S: Service<Request<tonic::body::Body>, Response = Response<A>> + 'static,
    S::Future: Send + 'static,
    A: Body<Data = Bytes> + Default + Unpin + 'static,
{
    type Response = Response<Answered<A>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<tonic::body::Body>) -> Self::Future {
        let guest = request.extensions().get::<Arc<Guest>>();
        let guest =
            guest.expect("every accepted stream provides its connection as connect info").clone();
        if request.version() < Version::HTTP_2 {
            // A page of another site can send HTTP/1 requests, so they all go to the fallback
            // route.
            *request.uri_mut() = Uri::from_static("/");
            request.headers_mut().remove(CONTENT_TYPE);
        }
        // Upholds P11.8: over TLS, browsers use HTTP/2 and send the web UI's cookie to every port
        // of the host, even on behalf of a page from a neighbouring host.
        request.headers_mut().remove(COOKIE);
        let rpc = Rpc::at(request.uri().path());
        let kind = rpc.map_or(Kind::Plain, Kind::from);
        // HTTP/1 requests need no credentials, because the fallback route only names the HTTP port.
        let needs = rpc.map_or(Permission::Role(Role::Read), authz::needs);
        let admitted = if request.version() < Version::HTTP_2 {
            Ok(RequestContext::anonymous())
        } else {
            guest.admit(needs, &request)
        };
        let call = admitted.and_then(|context| {
            let call = Call::new(guest.clone(), kind, context)?;
            if kind == Kind::Machine {
                call.work()?;
            }
            Ok(call)
        });
        let call = match call {
            Ok(call) => call,
            Err(fault) => {
                guest.knocks();
                let call = Call::with(guest, kind, RequestContext::anonymous(), None);
                return Box::pin(async move {
                    let answer = fault.into_status().into_http();
                    Ok(answer.map(|body| Answered::new(body, call, 0)))
                });
            }
        };
        request.extensions_mut().insert(call.clone());
        let messages = Some(Messages::default());
        let received = |body| Received { messages, ..Received::new(body, call.clone()) };
        let request = request.map(received).map(tonic::body::Body::new);
        let answer = self.0.call(request);
        Box::pin(async move {
            let answer = answer.await?;
            let answer = match call.refused().or_else(|| call.work().err()) {
                Some(crowded) => full(crowded).into_http(),
                None => answer,
            };
            Ok(answer.map(|body| Answered::new(body, call, 0)))
        })
    }
}
