//! Generates and hashes access tokens. A token is shown once, and the cluster stores only its hash.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};

/// The prefix of every token, which makes a leaked one recognizable.
const PREFIX: &str = "dtask_";

/// Returns `None` if the system's random number generator fails.
pub fn generate_token() -> Option<String> {
    let mut secret = [0; 32];
    SystemRandom::new().fill(&mut secret).ok()?;
    Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(secret)))
}

/// Hashes a secret for storage. 256 random bits do not need a slow password hash.
pub fn sha256(secret: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref());
    hash
}
