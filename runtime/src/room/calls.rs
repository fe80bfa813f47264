//! A call on its way through a node: what its request weighs, and from when on it counts as work.
//!
//! It does so once its request is whole or its answer has begun. Before that it is only half said,
//! and its connection may have to leave for others.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dtask_core::limits::BODY_MAX;
use dtask_core::pass::{Pass, Role};
use dtask_proto::Rpc;
use futures_util::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_TYPE, COOKIE};
use hyper::{Request, Response, Uri, Version};
use tokio::time::Sleep;
use tower::{Layer, Service};

use super::{Crowded, Guest};
use crate::api::Fault;
use crate::door::{self, Caller, Needs, Visit};

/// Calls of other nodes and of workers. They do not count among callers, and their streams never weigh: the
/// inbox holds them back.
const MACHINES: [&str; 2] = ["/dtask.v1.PeerService/", "/dtask.v1.WorkerService/"];

type Error = Box<dyn std::error::Error + Send + Sync>;

/// One call. It is over when everything that holds it is gone.
#[derive(Debug)]
pub struct Call {
    guest: Arc<Guest>,
    /// In whose name it is.
    visit: Visit,
    is_caller: bool,
    works: AtomicBool,
    /// What its request weighs in the room.
    bytes: AtomicUsize,
    refused: OnceLock<Crowded>,
}

impl Call {
    /// A call that `guest` has begun.
    pub fn new(guest: Arc<Guest>, is_caller: bool, visit: Visit) -> Arc<Self> {
        let (works, bytes) = (AtomicBool::new(false), AtomicUsize::new(0));
        Arc::new(Self { guest, visit, is_caller, works, bytes, refused: OnceLock::new() })
    }

    /// Who asks and what he may do, if he has shown a token.
    ///
    /// # Errors
    /// It was taken back since.
    pub(crate) fn pass(&self) -> Result<Option<(Box<str>, Pass)>, Fault> {
        let Caller::Holder(holder) = &self.visit.caller else { return Ok(None) };
        if self.guest.room.door().still_admits(&self.visit.caller) {
            Ok(Some((holder.asker.name.clone(), holder.pass.clone())))
        } else {
            Err(door::unauthenticated())
        }
    }

    /// It is whole, or answered: its connection stays until it is over.
    pub fn work(&self) -> Result<(), Crowded> {
        if self.works.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        self.guest.work(self.is_caller, &self.visit.caller).map_err(|crowded| {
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
        self.guest.room.release(held.unwrap_or_default().min(bytes), &self.visit.caller);
    }

    fn weigh(&self, bytes: usize) -> Result<(), Crowded> {
        if self.is_caller {
            self.guest
                .room
                .weigh(bytes, &self.visit.caller)
                .map_err(|crowded| self.refuse(crowded))?;
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    fn refuse(&self, crowded: Crowded) -> Crowded {
        if let Some(token) = self.visit.caller.name().filter(|_| self.guest.room.may_tell()) {
            tracing::warn!(token, ?crowded, "a call finds no room");
        }
        *self.refused.get_or_init(|| crowded)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.guest.room.release(*self.bytes.get_mut(), &self.visit.caller);
        if *self.works.get_mut() {
            self.guest.rest(self.is_caller);
        }
    }
}

/// A request's body on its way in.
pub struct Received<B> {
    body: B,
    call: Arc<Call>,
    /// Until when the rest has to come; runs from the first wait for it.
    patience: Option<Pin<Box<Sleep>>>,
}

impl<B> Received<B> {
    pub const fn new(body: B, call: Arc<Call>) -> Self {
        Self { body, call, patience: None }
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
        this.call.weigh(frame.data_ref().map_or(0, Bytes::len)).map_err(full)?;
        if this.body.is_end_stream() {
            this.call.work().map_err(full)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// tonic hands it on to the caller as it is.
fn full(crowded: Crowded) -> tonic::Status {
    Fault::from(crowded).into_status()
}

/// An answer's body on its way out.
pub struct Answered<B> {
    body: B,
    call: Arc<Call>,
}

impl<B> Answered<B> {
    pub const fn new(body: B, call: Arc<Call>) -> Self {
        Self { body, call }
    }
}

impl<B: Body + Unpin> Body for Answered<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        // A stream may have to ask the leader anew.
        let this = self.get_mut();
        this.call.visit.asks_now(|| Pin::new(&mut this.body).poll_frame(context))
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
    A: Body + Default + Unpin + 'static,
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
        let path = request.uri().path();
        let is_caller = !MACHINES.iter().any(|service| path.starts_with(service));
        // What answers HTTP/1 says where HTTP is, and nothing else.
        let needs = Rpc::at(path).map_or(Needs::Role(Role::Read), door::needs);
        let admitted = if request.version() < Version::HTTP_2 {
            Ok(Visit::default())
        } else {
            guest.admit(needs, &request)
        };
        let call = admitted.and_then(|visit| {
            let call = Call::new(guest.clone(), is_caller, visit);
            if !is_caller {
                call.work()?;
            }
            Ok(call)
        });
        let call = match call {
            Ok(call) => call,
            Err(fault) => {
                guest.knocks();
                let call = Call::new(guest, is_caller, Visit::default());
                return Box::pin(async move {
                    let answer = fault.into_status().into_http();
                    Ok(answer.map(|body| Answered::new(body, call)))
                });
            }
        };
        request.extensions_mut().insert(call.clone());
        let request = request.map(|body| tonic::body::Body::new(Received::new(body, call.clone())));
        let answer = call.visit.clone().asks(self.0.call(request));
        Box::pin(async move {
            let answer = answer.await?;
            let answer = match call.refused().or_else(|| call.work().err()) {
                Some(crowded) => full(crowded).into_http(),
                None => answer,
            };
            Ok(answer.map(|body| Answered::new(body, call)))
        })
    }
}
