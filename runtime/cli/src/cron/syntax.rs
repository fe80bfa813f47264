//! Reports a syntax error in a cron expression that was given on the command line.

use dtask_core::spec::cron;

use crate::failure::Failure;

/// The longest expression whose error is underlined. A longer one would wrap in a terminal.
const MAX_UNDERLINED_LEN: usize = 100;

/// Validates a cron expression. The error underlines the invalid part.
pub(crate) fn check(expr: &str) -> Result<(), Failure> {
    let Err(error) = cron::check(expr) else { return Ok(()) };
    if expr.len() > MAX_UNDERLINED_LEN {
        return Err(dtask_core::spec::FieldError::from(error).into());
    }
    let before = expr.get(..error.span.start).unwrap_or_default().chars().count();
    let wrong = expr.get(error.span.clone()).unwrap_or_default().chars().count().max(1);
    let pointer = format!("{}{}", " ".repeat(before), "^".repeat(wrong));
    let shown: String = expr.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    Err(Failure::usage(format!("cron_expr: {}\n  {shown}\n  {pointer}", error.detail))
        .hint(error.hint))
}
