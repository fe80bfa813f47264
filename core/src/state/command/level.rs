//! The feature level that each command needs.

use super::{Command, Rerun};
use crate::member::{FIRST, SECOND};

impl Command<'_> {
    /// The lowest feature level at which every node can decode this command.
    pub const fn level(&self) -> u32 {
        if let Self::Pass { pass: Some(pass), .. } = self
            && matches!(pass.role, crate::pass::Role::Metrics)
        {
            return SECOND;
        }
        let trace = match self {
            Self::Create(create) => create.trace,
            Self::Again { past, .. } | Self::DeletePast { past, .. } => past.trace,
            _ => "",
        };
        let is_new = matches!(
            self,
            Self::Revive { .. }
                | Self::Settings(_)
                | Self::Fault { .. }
                | Self::Trigger { rerun: Rerun { original: Some(_), .. }, .. }
                | Self::Again { rerun: Rerun { original: Some(_), .. }, .. }
        );
        if is_new || !trace.is_empty() { SECOND } else { FIRST }
    }
}
