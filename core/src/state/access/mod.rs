//! Access tokens, authorization and the audit log (P12).

mod audit;
mod audit_diff;
mod authorize;
mod grants;
pub(super) use self::audit::{apply_audited, is_audited_without_caller};
pub(super) use self::authorize::apply_on_behalf_of;
pub(super) use self::grants::set_grant;
