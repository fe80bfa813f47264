//! Conditional requests on a task: `If-Match` and `If-None-Match` (RFC 9110, section 13).

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName};
use dtask_client::api::{ApiError, Reason};
use dtask_proto::v1;
use tonic::Code;

use crate::service::{Api, op};

/// A task's `ETag`. An absent part matches any value, so the default is `*`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ETag {
    pub(super) incarnation: Option<u64>,
    pub(super) revision: Option<u32>,
}

impl ETag {
    /// A proxy that compresses a response marks its tag as weak, so `W/` is ignored.
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::default());
        }
        let bare = text.strip_prefix("W/").unwrap_or(text).trim_matches('"');
        let (incarnation, revision) = match bare.split_once('.') {
            Some((incarnation, revision)) => (Some(incarnation.parse().ok()?), revision),
            None => (None, bare),
        };
        Some(Self { incarnation, revision: Some(revision.parse().ok()?) })
    }

    fn matches(self, task: &v1::Task) -> bool {
        self.incarnation.is_none_or(|incarnation| incarnation == task.incarnation)
            && self.revision.is_none_or(|revision| revision == task.revision)
    }
}

/// The tags in all headers with this name. Entries that are not task tags can never match.
pub(super) fn tags(headers: &HeaderMap, name: &HeaderName) -> Vec<ETag> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).filter_map(|entry| ETag::parse(entry.trim())).collect()
}

async fn current(api: &Api, id: &str) -> Result<v1::Task, ApiError> {
    api.call::<op::GetTask>(v1::GetTaskRequest { id: id.to_owned(), stale: false }).await
}

/// The tag of `If-Match`, which the leader compares atomically with the update. Of several tags,
/// this is the one that the task has now. Fails if the header contains no task tag.
pub(super) async fn if_match(api: &Api, id: &str, headers: &HeaderMap) -> Result<ETag, ApiError> {
    if !headers.contains_key(IF_MATCH) {
        return Ok(ETag::default());
    }
    match tags(headers, &IF_MATCH)[..] {
        [] => {
            let hint = "send the ETag from the latest response for this task, such as \"17.3\"";
            Err(ApiError::invalid("If-Match", "not a valid task ETag", hint))
        }
        [only] => Ok(only),
        ref several @ [first, ..] => {
            let task = current(api, id).await?;
            Ok(several.iter().copied().find(|tag| tag.matches(&task)).unwrap_or(first))
        }
    }
}

/// Refuses a change if the task matches `If-None-Match`. A task never returns to an earlier tag, so
/// this check does not need to be atomic with the change.
pub(super) async fn if_none_match(
    api: &Api,
    id: &str,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    let tags = tags(headers, &IF_NONE_MATCH);
    if tags.is_empty() {
        return Ok(());
    }
    let task = current(api, id).await?;
    if !tags.iter().any(|tag| tag.matches(&task)) {
        return Ok(());
    }
    let detail = format!(
        "task {id:?} exists and matches If-None-Match, so it was not changed; to create a task \
         only if it does not exist, use POST /v1/tasks"
    );
    Err(ApiError::new(Code::Aborted, Reason::RevisionMismatch, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_read_from_lists_and_repeated_headers() {
        let mut headers = HeaderMap::new();
        for line in [r#""17.3", W/"17.4",, "other""#, "5", "*"] {
            headers.append(IF_MATCH, line.parse().expect("a header"));
        }
        let tag = |incarnation, revision| ETag { incarnation, revision: Some(revision) };
        let expected = [tag(Some(17), 3), tag(Some(17), 4), tag(None, 5), ETag::default()];
        assert_eq!(tags(&headers, &IF_MATCH), expected);
    }
}
