//! The tarball, whose one directory has the layout of `/usr/local`.

use std::env::consts::{ARCH, OS};

use anyhow::Result;

use super::tree::Tree;
use super::{Job, VERSION, contents, gzip, read};

pub(super) fn build(job: &Job) -> Result<()> {
    let name = format!("dtask-{VERSION}-{OS}-{ARCH}");
    let mut tree = Tree::default();
    contents::add(&mut tree, job, &name, "site-functions")?;
    for file in ["LICENSE", "CHANGELOG.md"] {
        tree.copy(format!("{name}/share/doc/dtask/{file}"), file)?;
    }
    if cfg!(target_os = "linux") {
        for unit in ["dtask-scheduler.service", "dtask-worker.service"] {
            let text = String::from_utf8(read(format!("packaging/systemd/{unit}"))?)?;
            let text = text.replace("=/usr/bin/dtask", "=/usr/local/bin/dtask");
            tree.file(format!("{name}/lib/systemd/system/{unit}"), text);
        }
        tree.copy(format!("{name}/share/dtask/config"), "packaging/config")?;
    }
    let archive = job.work.join("tarball.tar");
    tree.write_tar(&archive, job.epoch)?;
    Ok(std::fs::write(job.out.join(format!("{name}.tar.gz")), gzip(&archive, 6)?)?)
}
