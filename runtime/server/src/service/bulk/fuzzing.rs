//! Reads the values that a client passes between the requests of a bulk action, and writes them
//! again, for the fuzz targets.

use dtask_client::api::ApiError;

use super::cursor::BulkCursor;
use super::seen::SeenRevisions;

/// The position in a page token, and the token after a request that has changed no task.
pub fn reread_bulk_token(token: &str) -> (String, String) {
    let cursor = BulkCursor::read(token.to_owned(), true);
    (cursor.position.clone(), cursor.token(0))
}

/// The `seen` value with which a dry run would continue and finish.
pub fn reread_seen(seen: &str) -> Result<String, ApiError> {
    Ok(SeenRevisions::decode(seen)?.encode(false))
}
