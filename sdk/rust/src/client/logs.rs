//! Streams the log of an attempt, and resumes it on another node after a lost connection.

use std::time::Duration;

use dtask_core::client::ResendPolicy;
use dtask_proto::v1;
use futures_util::stream;
use tonic::Streaming;

use crate::{Client, Error, Items};

/// A node does not respond to a follower until the attempt has started, which can take any time.
const FOLLOW_WAIT: Duration = Duration::from_secs(365 * 86_400);

impl Client {
    /// Returns the last 64 KiB that the latest attempt of a task has logged so far.
    ///
    /// # Errors
    /// `NOT_FOUND` if the task does not exist.
    pub async fn log(&self, id: &str) -> Result<String, Error> {
        Ok(self.logs(id, None).into_vec().await?.concat())
    }

    /// Streams the last 64 KiB that the latest attempt of a run has logged so far. `None` selects
    /// the latest run.
    ///
    /// The items are pieces of text, not lines. Invalid UTF-8 is replaced. The stream yields
    /// `NOT_FOUND` if the task or run does not exist.
    pub fn logs(&self, id: &str, run: Option<u32>) -> Items<String> {
        self.stream_logs(id, run, false)
    }

    /// Like [`Client::logs`], but also streams new output until the attempt finishes. If the task
    /// has no attempt yet, the stream waits for one.
    pub fn follow_logs(&self, id: &str, run: Option<u32>) -> Items<String> {
        self.stream_logs(id, run, true)
    }

    fn stream_logs(&self, id: &str, run: Option<u32>, follow: bool) -> Items<String> {
        let request =
            v1::StreamLogsRequest { task_id: id.to_owned(), run, follow, ..Default::default() };
        let (client, text) = (self.clone(), Utf8Decoder::default());
        let reader = LogReader { client, request, chunks: None, text, has_ended: false };
        Items::new(stream::try_unfold(reader, async |mut reader| {
            Ok(reader.next().await?.map(|piece| (piece, reader)))
        }))
    }
}

/// The state of a log stream, which is reopened after a lost connection.
struct LogReader {
    client: Client,
    /// The request that continues after the last chunk received.
    request: v1::StreamLogsRequest,
    chunks: Option<Streaming<v1::LogChunk>>,
    text: Utf8Decoder,
    has_ended: bool,
}

impl LogReader {
    async fn next(&mut self) -> Result<Option<String>, Error> {
        while !self.has_ended {
            let chunk = self.next_chunk().await?;
            self.has_ended = chunk.as_ref().is_none_or(|chunk| chunk.end);
            let piece = self.text.decode(&chunk.unwrap_or_default().data, self.has_ended);
            if !piece.is_empty() {
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    async fn next_chunk(&mut self) -> Result<Option<v1::LogChunk>, Error> {
        loop {
            let mut chunks = match self.chunks.take() {
                Some(chunks) => chunks,
                None => open(&self.client, &self.request).await?,
            };
            match chunks.message().await {
                Ok(Some(chunk)) => {
                    // The offset is valid only for this attempt, and a retry may start meanwhile.
                    self.request.execution_id = Some(chunk.execution_id);
                    self.request.offset = chunk.offset + chunk.data.len() as u64;
                    self.chunks = Some(chunks);
                    return Ok(Some(chunk));
                }
                Ok(None) => return Ok(None),
                Err(status) => self.client.stream_failed(&status).await?,
            }
        }
    }
}

async fn open(
    client: &Client,
    request: &v1::StreamLogsRequest,
) -> Result<Streaming<v1::LogChunk>, Error> {
    let wait = if request.follow { FOLLOW_WAIT } else { Duration::ZERO };
    let opened = client.call_with_wait(wait, ResendPolicy::Read, async |mut to| {
        to.tasks.stream_logs(request.clone()).await
    });
    opened.await
}

/// Decodes UTF-8 whose characters may be split between chunks.
#[derive(Default)]
struct Utf8Decoder {
    incomplete: Vec<u8>,
}

impl Utf8Decoder {
    fn decode(&mut self, data: &[u8], is_last: bool) -> String {
        let mut bytes = std::mem::take(&mut self.incomplete);
        bytes.extend_from_slice(data);
        if !is_last {
            let tail = bytes.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
            self.incomplete = bytes.split_off(bytes.len() - tail);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_the_same_wherever_the_chunks_are_split() {
        let bytes = ["a€😀".as_bytes(), b"\xffb\xe2\x82"].concat();
        for size in 1..=bytes.len() {
            let mut decoder = Utf8Decoder::default();
            let text: String = bytes.chunks(size).map(|it| decoder.decode(it, false)).collect();
            assert_eq!(text + &decoder.decode(&[], true), "a€😀\u{fffd}b\u{fffd}", "{size}");
        }
    }
}
