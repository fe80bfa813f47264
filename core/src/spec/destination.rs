//! Where an `http` task sends its request, and which workers may send it.
//!
//! A *destination* is a URL without its query, in canonical form and with a `/` appended, such as
//! `https://shop.example/hooks/paid/`. That of a secret URL is `secret:NAME/`. A worker's
//! permissions are prefixes of such texts, so the leader needs no URL parser to compare them.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

/// The task type that sends an HTTP request.
pub const HTTP_KIND: &str = "http";

/// Reads the destination from the payload of an `http` task. Returns `None` if the payload is
/// invalid. The host provides this function, so that nodes and workers parse a URL alike.
pub type DestinationReader = fn(&[u8]) -> Option<String>;

/// The destinations to which a worker may send requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedUrls {
    /// The prefixes of the allowed destinations.
    pub allowed: Vec<Box<str>>,
    /// The prefixes of exceptions: secrets that contain a URL which is not allowed.
    pub excluded: Vec<Box<str>>,
}

impl AllowedUrls {
    pub fn allows(&self, destination: &str) -> bool {
        let covers = |list: &[Box<str>]| list.iter().any(|it| destination.starts_with(&**it));
        covers(&self.allowed) && !covers(&self.excluded)
    }

    /// The entries of both lists.
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.allowed.iter().chain(&self.excluded).map(|prefix| &**prefix)
    }
}

/// A destination without its path, for messages. The path of a webhook is often its credential.
pub fn without_path(destination: &str) -> &str {
    let host = destination.find("://").map_or(0, |at| at + 3);
    destination[host..].find('/').map_or(destination, |at| &destination[..host + at])
}
