//! Replaces `tls` under madsim.

/// Has no values, so a simulated node cannot be secured.
#[derive(Debug)]
pub enum ServerTls {}

impl ServerTls {
    pub(crate) const fn authorities(&self) -> &str {
        match *self {}
    }

    pub(crate) const fn serial_numbers(&self) -> Vec<String> {
        match *self {}
    }
}
