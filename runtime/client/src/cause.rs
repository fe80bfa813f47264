//! What went wrong, in the words of whoever noticed first.

/// The innermost cause: "connection refused" rather than "transport error".
pub fn cause(error: &dyn std::error::Error) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    let text = inner.to_string().to_lowercase();
    text.split(" (os error").next().unwrap_or(&text).to_owned()
}
