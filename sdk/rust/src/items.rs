//! The stream type that lists and logs return.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, FusedStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};

use crate::Error;

/// A stream of items that are fetched from the cluster as you read them. It ends after an error.
///
/// Use [`Items::next`] or [`Items::into_vec`], or the combinators of the `Stream` trait.
#[must_use = "a stream does nothing until you read from it"]
pub struct Items<T>(futures_util::stream::Fuse<BoxStream<'static, Result<T, Error>>>);

impl<T> Items<T> {
    pub(crate) fn new(stream: impl Stream<Item = Result<T, Error>> + Send + 'static) -> Self {
        Self(stream.boxed().fuse())
    }

    /// Returns the next item, or `None` at the end. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, Error>> {
        self.0.next().await
    }

    /// Reads all remaining items.
    ///
    /// # Errors
    /// The first error of the stream.
    pub async fn into_vec(self) -> Result<Vec<T>, Error> {
        self.0.try_collect().await
    }
}

impl<T> Stream for Items<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T> FusedStream for Items<T> {
    fn is_terminated(&self) -> bool {
        self.0.is_terminated()
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Items").finish_non_exhaustive()
    }
}
