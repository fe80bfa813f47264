//! Reads the leader's own histogram of the gaps between its heartbeats.

use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use tonic::codegen::http::Request;
use tower::ServiceExt as _;

use crate::leader::{LeaderConnection, connect};

const BUCKET_PREFIX: &str = "dtask_raft_heartbeat_gap_seconds_bucket{le=\"";
const METRICS_BYTES_MAX: usize = 16 << 20;

/// One reading of the histogram.
#[derive(Debug)]
pub(super) struct GapHistogram {
    /// The leader's term. Readings of different terms cannot be compared.
    term: u64,
    /// Each upper bound in seconds, ascending, with the number of gaps up to it.
    buckets: Vec<(f64, u64)>,
}

impl GapHistogram {
    /// `None` if the leader has no peers, or if its HTTP port cannot be reached.
    pub(super) async fn read(mut leader: LeaderConnection) -> Option<Self> {
        let view = leader.status().await.ok().filter(|view| view.nodes.len() > 1)?;
        let address = &view.nodes.iter().find(|node| node.id == view.node_id)?.http;
        // The HTTP port also speaks HTTP/2, so a gRPC channel supplies TLS and the credentials.
        let channel = connect(leader.client(), address).await.ok()?;
        let request = Request::get("/metrics").body(tonic::body::Body::empty()).ok()?;
        let body = channel.oneshot(request).await.ok()?.into_body();
        let text = Limited::new(body, METRICS_BYTES_MAX).collect().await.ok()?.to_bytes();
        Some(Self::parse(view.term, &String::from_utf8_lossy(&text)))
    }

    fn parse(term: u64, metrics: &str) -> Self {
        let bucket = |line: &str| {
            let (bound, count) = line.strip_prefix(BUCKET_PREFIX)?.split_once("\"} ")?;
            Some((bound.parse().ok()?, count.parse().ok()?))
        };
        Self { term, buckets: metrics.lines().filter_map(bucket).collect() }
    }

    /// An upper bound on the longest gap since `earlier`. `None` if the leader has changed, if it
    /// has recorded no gap, or if a gap exceeds the last finite bucket.
    pub(super) fn longest_since(&self, earlier: &Self) -> Option<Duration> {
        let pairs = self.buckets.iter().zip(&earlier.buckets);
        let mut added = pairs.map(|(now, then)| (now.0, now.1.saturating_sub(then.1)));
        let (_, all) = added.clone().next_back()?;
        let (bound, _) = added.find(|(_, count)| *count == all)?;
        Duration::try_from_secs_f64(bound).ok().filter(|_| all > 0 && self.term == earlier.term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(term: u64, counts: [u64; 3]) -> GapHistogram {
        let lines = ["0.125", "0.25", "+Inf"].iter().zip(counts);
        let lines = lines.map(|(bound, count)| format!("{BUCKET_PREFIX}{bound}\"}} {count}\n"));
        GapHistogram::parse(term, &lines.collect::<String>())
    }

    #[test]
    fn longest_gap_is_the_highest_bucket_that_grew_in_the_same_term() {
        let earlier = reading(1, [5, 6, 7]);
        let millis = |now: GapHistogram| now.longest_since(&earlier).map(|it| it.as_millis());
        assert_eq!(millis(reading(1, [9, 10, 11])), Some(125));
        assert_eq!(millis(reading(1, [9, 11, 12])), Some(250));
        assert_eq!(millis(reading(1, [9, 10, 12])), None);
        assert_eq!(millis(reading(1, [5, 6, 7])), None);
        assert_eq!(millis(reading(2, [9, 10, 11])), None);
        assert_eq!(millis(GapHistogram::parse(1, "")), None);
    }
}
