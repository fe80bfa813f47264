//! Reads the files and checks the addresses from which single sign-on gets its configuration, keys
//! and secrets.

use std::io::Read as _;
use std::path::Path;

use dtask_client::api::http::parse_url;
use dtask_client::net::http::Url;

use super::jwt::Keys;

const FILE_BYTES_MAX: usize = 1 << 20;

/// Parses an issuer's address. It must use HTTPS, unless it is on loopback and that is allowed.
pub(super) fn secure_url(key: &str, text: &str, allow_loopback: bool) -> Result<Url, String> {
    let url = parse_url(None, text).map_err(|why| format!("{key} {why}"))?;
    if url.scheme() == "https" || allow_loopback && is_loopback(&url) {
        return Ok(url);
    }
    Err(format!("{key} must use HTTPS, but is at http://{}", url.authority()))
}

pub(super) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host.parse().map_or(host == "localhost", |ip: std::net::IpAddr| ip.is_loopback())
}

pub(super) fn read_keys(path: &Path) -> Result<Keys, String> {
    Keys::parse(read_text(path)?.as_bytes()).map_err(|why| format!("{}: {why}", path.display()))
}

pub(super) fn read_secret(path: &Path) -> Result<String, String> {
    let secret = read_text(path)?.trim().to_owned();
    if secret.is_empty() { Err(format!("{} is empty", path.display())) } else { Ok(secret) }
}

pub(super) fn read_text(path: &Path) -> Result<String, String> {
    let wrong = |why: &dyn std::fmt::Display| format!("cannot read {}: {why}", path.display());
    let (file, mut bytes) = (std::fs::File::open(path).map_err(|it| wrong(&it))?, Vec::new());
    file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes).map_err(|it| wrong(&it))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(wrong(&"it is larger than 1 MiB"));
    }
    dtask_client::text::decode(&bytes).map_err(|it| wrong(&it))
}
