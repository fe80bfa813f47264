//! The handlers of `dtask work` and `dtask dev`: commands, and the task types `exec` and `http`.

mod attempt_dir;
mod environment;
mod exec;
mod group;
mod http;
mod last_line;
mod leftovers;
mod memory;
mod process;
mod register;
mod secrets;
mod settings;
pub mod watchdog;

pub use http::retry_after::delay as retry_after;
pub use http::{HttpSettings, UrlPrefix};
pub use last_line::StderrTail;
pub use secrets::{SecretMask, SecretPattern, Secrets, SecretsError};
pub(crate) use settings::BuiltinSettings;
