//! Reads the rest of a small request body, typically after a refusal. HTTP/2 resets a stream whose
//! body is dropped unread, and some clients then report the reset instead of the response.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::time::timeout;

/// A body with more bytes left is not drained.
const BYTES_MAX: u64 = 64 << 10;
const TIME_MAX: Duration = Duration::from_secs(1);

/// A request body that is read to its end in the background when it is dropped.
#[derive(Debug)]
pub(super) struct DrainOnDrop(Option<Incoming>);

impl DrainOnDrop {
    pub(super) const fn new(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl Body for DrainOnDrop {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(SizeHint::default, Body::size_hint)
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        let is_short = |body: &Incoming| body.size_hint().upper().is_some_and(|it| it <= BYTES_MAX);
        let body = self.0.take().filter(|body| !body.is_end_stream() && is_short(body));
        let runtime = tokio::runtime::Handle::try_current();
        if let (Some(mut body), Ok(runtime)) = (body, runtime) {
            runtime.spawn(timeout(TIME_MAX, async move {
                while let Some(Ok(_unwanted)) =
                    poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
                {
                }
            }));
        }
    }
}
