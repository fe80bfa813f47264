//! The handlers of `dtask work` and `dtask dev`: commands, and the task types `exec` and `http`.

mod attempt_dir;
mod durable;
mod environment;
mod exec;
mod http;
mod last_line;
mod leftovers;
mod markers;
mod memory;
mod outcome;
mod output_pump;
mod process;
mod process_session;
mod register;
mod secrets;
mod settings;
pub mod watchdog;

pub use attempt_dir::check_temporary_directory;
pub use durable::{fuzzing as flow_fuzzing, wire as flow_wire};
pub use environment::account_home;
pub use http::retry_after::delay as retry_after;
pub use http::{HttpSettings, UrlPrefix, commit_calls};
pub use last_line::StderrTail;
pub use outcome::exit_code;
pub use secrets::{SecretMask, SecretPattern, Secrets, SecretsError};
pub(crate) use settings::BuiltinSettings;
