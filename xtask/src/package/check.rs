//! Installs the packages that contain the binary, and runs a task with each.

use anyhow::{Context as _, Result, ensure};

use super::{Job, VERSION, text};
use crate::command::{check, command};

/// Runs `packaging/check` in new namespaces. Its mounts and processes end when it exits.
pub(super) fn installed(job: &Job) -> Result<()> {
    let user = text(&mut command("id", &["-u"]))?;
    ensure!(user.trim() == "0", "testing the packages needs root, to create namespaces");
    let scratch = job.work.join("check");
    std::fs::create_dir(&scratch)?;
    let mut script = command("unshare", &["--mount", "--net", "--pid", "--mount-proc"]);
    script.args(["--kill-child", "packaging/check", VERSION]).arg(&job.out).arg(scratch);
    check(script).context("a package does not work")
}
