//! Access tokens, sessions, authorization and the audit log (P12).
//!
//! A node authenticates a request before the leader proposes it, but that node's state can lag. So
//! the entry names the caller, and `apply` authorizes each command again at its log index.
//!
//! # Storage
//!
//! A *grant* has the hash, role and scope of an access token or a session, and never its secret.
//! `Command::SetGrant` changes it, and `rows/grants.rs` encodes it. An audit entry
//! (`rows/audit_log.rs`) has a change number, and stays in the state until history has stored it.
//! The public queries are `State::grants` and `State::audit_entries_after`.
//!
//! # Calls from the kernel
//!
//! `Command::OnBehalfOf` sets the caller of the entry's following commands. `State::apply` passes
//! each of those to `apply_on_behalf_of`, which authorizes it (`authorize`) and then calls
//! `apply_audited` (`audit`). A command without a caller is not authorized, and goes through
//! `apply_audited` only if `is_audited_without_caller`. Both functions wrap `State::apply_command`,
//! because an audit entry compares the state before and after the command (`audit_diff`).
//!
//! `set_grant` (`grants`) applies `SetGrant`. A restore also calls it, to repeat revocations.
//!
//! # Invariants
//!
//! - A command takes effect only if its access token is valid at that log index, and its scope
//!   covers the task both before and after the command (P12.4).
//! - A rotation does not revive a revoked token, and a session that began with a token ends no
//!   later than that secret (S22).
//! - An action and its audit entry are applied together. A command that is refused, or answered as
//!   a repeat or a duplicate, gets no entry (P12.8).
//! - The text of an audit entry is replicated, so rewording it would make nodes diverge.
//!
//! # Example
//!
//! A lagging node accepts the last request, although the token `deploy` is revoked by then:
//!
//! ```text
//! index  commands                            result
//! 40     OnBehalfOf(deploy), Pause nightly   paused; audited as `pause` by deploy
//! 41     OnBehalfOf(admin), SetGrant deploy  revoked; audited as `revoke_token` by admin
//! 42     OnBehalfOf(deploy), Resume nightly  refused as `Forbidden`; not audited
//! ```
//!
//! Roles and scopes are in `grant.rs`, the rule for starting a task is in `spec/access.rs`, and
//! authentication is in `runtime/server/src/edge/authn`.
//!
//! The tests are `authorization.rs` and `grants.rs` in `state/tests`. The simulator's model is in
//! `sim/src/check/ledger`: `access.rs`.

mod audit;
mod audit_diff;
mod authorize;
mod grants;

pub(super) use self::audit::{Actor, apply_audited, is_audited_without_caller};
pub(super) use self::authorize::apply_on_behalf_of;
pub(super) use self::grants::set_grant;
