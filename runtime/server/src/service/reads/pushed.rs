//! The results that a `SubmitWithResults` stream sends without being asked for each (P8.9).

use dtask_core::api::{Reply, Request};
use dtask_core::id::Serial;
use dtask_proto::v1;
use futures_util::{Stream, stream};

use crate::host::inbox::StreamRequests;
use crate::service::Api;

/// The replies that can wait for a client, of about 64 KiB at most. If it reads too slowly, the node
/// drops the results that it still owes that client.
const REPLIES_MAX: usize = 256;

/// Adds tasks to those whose results a stream sends.
pub(crate) struct ResultRequests(StreamRequests);

impl Api {
    /// The results never end, but none is sent once the caller's access token is no longer valid.
    pub(crate) fn pushed_results(
        &self,
    ) -> (ResultRequests, impl Stream<Item = Vec<v1::PushedResult>> + use<>) {
        let (requests, replies) = self.node.open_stream(REPLIES_MAX, self.context.quota.clone());
        let results = stream::unfold((replies, self.clone()), |(mut replies, api)| async move {
            let results = loop {
                // A node that is out of service rejects the request, and the client then waits.
                if let Reply::Results(results) = replies.next().await?
                    && api.recheck_token().is_ok()
                {
                    break results;
                }
            };
            let pushed = results.into_iter().map(|(serial, output)| v1::PushedResult {
                incarnation: serial.0,
                has_output: output.is_some(),
                output: output.unwrap_or_default(),
            });
            Some((pushed.collect(), (replies, api)))
        });
        (ResultRequests(requests), results)
    }
}

impl ResultRequests {
    /// Asks for the results of the tasks that a batch has created. Its ids must be qualified.
    pub(crate) fn add(&self, batch: &v1::SubmitTasksResponse) {
        let accepted = batch.results.iter().filter_map(|result| result.accepted.as_ref());
        let created = accepted.filter(|task| task.created);
        let tasks: Vec<_> =
            created.map(|it| (it.id.as_str().into(), Serial(it.incarnation))).collect();
        if !tasks.is_empty() {
            self.0.offer(Request::Results(tasks));
        }
    }
}
