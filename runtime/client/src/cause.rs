//! Finds the root cause of an error, for use in messages.

/// Returns the innermost source in lower case: "connection refused" instead of "transport error".
pub fn cause(error: &dyn std::error::Error) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    let text = inner.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}
