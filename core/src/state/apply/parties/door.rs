//! Creates and revokes access token grants (P12.1).

use crate::limits;
use crate::pass::Pass;
use crate::state::apply::Changes;
use crate::state::rows::passes::put_named;
use crate::state::rows::tags::kind;
use crate::state::{Applied, Refusal, State};

impl State {
    /// Stores a grant under `name`, or revokes it if `grant` is `None`. The command is idempotent,
    /// and a name cannot be reused for another token until the first is revoked.
    pub(in crate::state::apply) fn set_pass(
        &mut self,
        name: &str,
        pass: Option<&Pass>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let named = !name.is_empty() && name.len() <= 4 * limits::NAME_CHARS_MAX;
        if !named || pass.is_some_and(|pass| !pass.is_bounded()) {
            return Err(Refusal::Malformed);
        }
        match (self.passes.get(name), pass) {
            (Some(held), Some(pass)) if held.hash == pass.hash => return Ok(Applied::Done),
            (Some(_), Some(_)) => return Err(Refusal::IdConflict),
            (None, Some(_)) if self.passes.len() >= limits::PASSES_MAX => {
                return Err(Refusal::Full);
            }
            (None, Some(_)) | (_, None) => {}
        }
        if let Some(gone) = self.passes.remove(name) {
            let row = self.digest.row(kind::GRANT, |out| put_named(out, name, &gone));
            self.digest.subtract(row);
        }
        if let Some(pass) = pass {
            let row = self.digest.row(kind::GRANT, |out| put_named(out, name, pass));
            self.digest.add(row);
            self.passes.insert(name.into(), pass.clone());
        }
        changes.passes = true;
        Ok(Applied::Done)
    }
}
