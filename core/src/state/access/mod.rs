//! Access tokens, authorization and the audit log (P12).

mod audit;
mod audit_diff;
mod authorize;
mod grants;
