//! The files that the tarball and the Debian package have in common.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::tree::Tree;
use super::{Job, bytes, files_in, gzip, licenses, read};

/// Adds the binary, completions, manual pages, documentation and monitoring files below a prefix
/// such as `usr`. `zsh_directory` is relative to `share/zsh`, and differs between distributions.
pub(super) fn add(tree: &mut Tree, job: &Job, prefix: &str, zsh_directory: &str) -> Result<()> {
    let share = Path::new(prefix).join("share");
    tree.executable(format!("{prefix}/bin/dtask"), read(job.binary()?)?);
    for (shell, path) in [
        ("bash", "bash-completion/completions/dtask"),
        ("zsh", &format!("zsh/{zsh_directory}/_dtask")),
        ("fish", "fish/vendor_completions.d/dtask.fish"),
    ] {
        tree.file(share.join(path), bytes(dtask(job)?.args(["completions", shell]))?);
    }

    let pages = job.work.join("man");
    bytes(dtask(job)?.arg("man").arg(&pages))?;
    for page in files_in(&pages)? {
        let name = page.file_name().unwrap_or_default().to_string_lossy();
        tree.file(share.join(format!("man/man1/{name}.gz")), gzip(&page, 9)?);
    }

    let doc = share.join("doc/dtask");
    for source in ["README.md", "SECURITY.md", "docs"] {
        tree.copy(doc.join(source), source)?;
    }
    tree.file(doc.join(licenses::FILE), licenses::third_party(job)?);
    tree.copy(share.join("dtask/monitoring"), "deploy/monitoring")
}

/// Runs the binary where it reads neither a configuration file nor `DTASK_` variables.
fn dtask(job: &Job) -> Result<Command> {
    let mut dtask = Command::new(job.binary()?);
    dtask.env_clear().current_dir(&job.work);
    Ok(dtask)
}
