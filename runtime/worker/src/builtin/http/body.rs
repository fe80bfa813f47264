//! Converts the body of a successful response into the attempt's result.

use bytes::Bytes;
use dtask_client::api::markers::Loss;
use dtask_client::cause::cause;
use dtask_client::net::http::HttpResponse;
use dtask_core::limits::RESULT_BYTES_MAX;
use dtask_core::worker::HandlerExit;
use hyper::header::CONTENT_TYPE;
use tokio_util::sync::CancellationToken;

use crate::builtin::outcome::{masked_result, result_of, text_of, too_large};
use crate::builtin::secrets::{MaskedChunk, SecretMask};

/// Reads the body after a success status. If it breaks off, the attempt fails only if the request
/// may be repeated, because the server has done the work.
pub(super) async fn success(
    mut response: HttpResponse,
    summary: &str,
    may_repeat: bool,
    mask: &SecretMask,
    stop: &CancellationToken,
) -> HandlerExit {
    let mut body = Vec::new();
    let read = match stop.run_until_cancelled(response.read(&mut body, RESULT_BYTES_MAX)).await {
        Some(read) => read.map_err(|error| cause(&*error).replace('\n', " ")),
        None => Err("the attempt timed out or was stopped".to_owned()),
    };
    let result = match read.map_err(|why| format!("{summary}, but the body broke off ({why})")) {
        Ok(()) => stored(&response, body, mask).unwrap_or_else(|| {
            too_large("the response body", "request less, or download it with a command")
        }),
        Err(problem) if may_repeat => return HandlerExit::failure(problem, true),
        Err(problem) => Loss::CutOff.marker(&mask.text(&problem), b"").into(),
    };
    HandlerExit { conclusive: true, ..HandlerExit::success(result) }
}

/// Returns `None` if the body does not fit into a result.
fn stored(response: &HttpResponse, body: Vec<u8>, mask: &SecretMask) -> Option<Bytes> {
    if body.len() > RESULT_BYTES_MAX {
        return None;
    }
    let kind = response.head.headers.get(CONTENT_TYPE).and_then(|it| it.to_str().ok());
    let kind = kind.unwrap_or_default().to_ascii_lowercase();
    // Many servers declare JSON documents as text.
    let is_document = matches!(body.trim_ascii_start().first(), Some(b'{' | b'[') | None);
    let is_text = kind.starts_with("text/") && !kind.contains("json") && !is_document;
    let MaskedChunk { data, is_changed, .. } = mask.replace(&[], body.into(), false);
    let result = if is_text { text_of(data.into()) } else { result_of(data.into()) };
    // Encoding text as a JSON string can make it longer.
    let result = if is_changed { masked_result(&result) } else { result };
    (result.len() <= RESULT_BYTES_MAX).then_some(result)
}
