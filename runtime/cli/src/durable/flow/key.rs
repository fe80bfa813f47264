//! Finds an idempotency key that the script has expanded outside its step. The variable holds a
//! placeholder there, because an empty value would leave no trace in the call.

use std::env;

use dtask_worker::flow_wire::{KEY_PLACEHOLDER, KEY_VARIABLE};

use crate::failure::Failure;

/// Checks the arguments and the other variables of this process.
pub(super) fn check_process() -> Result<(), Failure> {
    let values = env::vars_os().filter(|(name, _)| name != KEY_VARIABLE).map(|(_, value)| value);
    env::args_os().chain(values).try_for_each(|it| check_absent(it.as_encoded_bytes()))
}

pub(super) fn check_absent(data: &[u8]) -> Result<(), Failure> {
    if !String::from_utf8_lossy(data).contains(KEY_PLACEHOLDER) {
        return Ok(());
    }
    let message = format!("the script has expanded ${KEY_VARIABLE} outside a step");
    Err(Failure::usage(message).hint(format!(
        "expand it in the step's command, as in dtask flow step pay -- sh -c './pay \
         \"${KEY_VARIABLE}\"'"
    )))
}
