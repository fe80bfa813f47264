//! The errors for a request whose credential is invalid or whose role is too low.

use dtask_client::api::{ApiError, Reason};
use dtask_core::grant::Role;
use tonic::Code;

use crate::edge::context::TokenIdentity;

/// The error for any bad credential. It does not reveal what was wrong with it.
pub fn unauthenticated() -> ApiError {
    ApiError::new(
        Code::Unauthenticated,
        Reason::Unauthenticated,
        "authentication required: the access token is missing, invalid, expired or revoked. Pass \
         --access FILE, set DTASK_ACCESS, or send `Authorization: Bearer TOKEN`. Create a token \
         with `dtask token create`, or log in again with `dtask login`",
    )
}

pub(super) fn role_too_low(holder: &TokenIdentity, required: Role) -> ApiError {
    let (name, has, needs) = (holder.describe(), holder.grant.role.name(), required.name());
    let detail = format!("{name} has the {has} role, but this request requires the {needs} role");
    ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail)
}
