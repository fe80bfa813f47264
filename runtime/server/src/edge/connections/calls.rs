//! A call on its way through a node: what its request weighs, and from when on it counts as work.
//!
//! It does so once its request is whole or its answer has begun. Before that it is only half said,
//! and its connection may have to leave for others.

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
use crate::edge::authz::{self, Needs};
use crate::edge::context::RequestContext;
use crate::edge::quota::{Tab, Weight};

/// What a call takes of memory by itself: its task, its stream, its headers.
const CALL_BYTES: usize = 8 << 10;

/// A message of a token that is no longer takes no turn to be read; a longer one takes one for so many bytes.
const READ_AT_ONCE_BYTES: usize = 1 << 10;
const TURN_BYTES: usize = 4 << 10;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// What a call takes of the room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A caller's question, or a change without a payload.
    Plain,
    /// A caller's, with payloads.
    Laden,
    /// A caller follows a log or events.
    Stream,
    /// Of another node, a worker or a monitor. They do not count among callers, and what they say is not
    /// refused for the requests of those: the inbox holds them back.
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
            // Its ten thousand ids.
            Rpc::ActOnTasks => Self::Laden,
            Rpc::StreamLogs | Rpc::AttachLogs | Rpc::WatchEvents => Self::Stream,
            _ => Self::Plain,
        }
    }
}

/// One call. It is over when everything that holds it is gone.
#[derive(Debug)]
pub struct Call {
    guest: Arc<Guest>,
    /// In whose name it is.
    context: RequestContext,
    kind: Kind,
    /// Where its answers are noted until they have left.
    tab: Option<Arc<Tab>>,
    /// The call itself, and its largest message: the buffer of a stream never shrinks.
    held: Mutex<Weight>,
    _place: Option<OwnedSemaphorePermit>,
    works: AtomicBool,
    /// What its request weighs in the room.
    bytes: AtomicUsize,
    refused: OnceLock<Crowded>,
}

impl Call {
    /// A call that `guest` has begun.
    ///
    /// # Errors
    /// Its token holds or follows as much as it may.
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
        // A node that passes calls on weighs them itself, and all but streams share its connection.
        let is_own = kind == Kind::Stream || !guest.shows_key.load(Ordering::Relaxed);
        if !is_own {
            // What it holds here counts against its share, and never ends that connection.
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

    /// It is whole, or answered: its connection stays until it is over.
    pub fn work(&self) -> Result<(), Crowded> {
        if self.works.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.guest.work(self.is_caller(), &self.context.caller).map_err(|crowded| {
            self.works.store(false, Ordering::Relaxed);
            self.refuse(crowded)
        })
    }

    /// Why it was refused while its request was read.
    pub fn refused(&self) -> Option<Crowded> {
        self.refused.get().copied()
    }

    /// A part of a stream's requests is done with.
    pub(crate) fn release(&self, bytes: usize) {
        let take = |held: usize| Some(held.saturating_sub(bytes));
        let held = self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take);
        self.guest.room.release(held.unwrap_or_default().min(bytes), &self.context);
    }

    /// A message of so many bytes begins.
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
        // What is longer than any is refused where it is read.
        let Some(tab) = self.tab.as_ref().filter(|_| bytes <= MESSAGE_BYTES_MAX) else {
            return Ok(());
        };
        // Thousands may be announced before any connection is ended.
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

/// A request's body on its way in.
pub struct Received<B> {
    body: B,
    call: Arc<Call>,
    /// Until when the rest has to come; runs from the first wait for it.
    patience: Option<Pin<Box<Sleep>>>,
    /// Of gRPC.
    messages: Option<Messages>,
    /// The end of a message, until it is its turn to be read: half a megabyte may take a tenth of a second.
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
            // What is at work already is a stream, which may be silent.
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
            // By itself: a stream that stands still must not keep the turn.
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

/// tonic hands it on to the caller as it is.
fn full(crowded: Crowded) -> Status {
    Fault::from(crowded).into_status()
}

/// An answer's body on its way out.
pub struct Answered<B> {
    body: B,
    call: Arc<Call>,
    /// What its way out takes: a compressor, or a buffer for its largest message.
    beside: Weight,
}

/// Bytes of an answer, which weigh until the network has taken them.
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
    /// `beside` is what its way out takes, as a compressor does.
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

/// Watches the calls of the gRPC port.
#[derive(Clone, Copy, Debug)]
pub struct Watch;

/// What [`Watch`] makes of the services.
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
        let guest = guest.expect("`Guarded` names itself as every connection's guest").clone();
        if request.version() < Version::HTTP_2 {
            // By HTTP/1 a page of another site could reach a service. What answers here says where
            // HTTP is.
            *request.uri_mut() = Uri::from_static("/");
            request.headers_mut().remove(CONTENT_TYPE);
        }
        // Upholds P11.8: under TLS browsers speak HTTP/2, and send the page's cookie to every port, for
        // whichever page of a neighbouring host asks them to.
        request.headers_mut().remove(COOKIE);
        let rpc = Rpc::at(request.uri().path());
        let kind = rpc.map_or(Kind::Plain, Kind::from);
        // What answers HTTP/1 says where HTTP is, and nothing else.
        let needs = rpc.map_or(Needs::Role(Role::Read), authz::needs);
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
