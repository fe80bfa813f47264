//! The wheel `dtask-bin`, which installs the binary into an environment's `bin` directory. It has
//! no Python module, so it suits every Python version.

use std::env::consts::ARCH;

use anyhow::Result;

use super::tree::Tree;
use super::{Job, SUMMARY, VERSION, elf, licenses, read, text};
use crate::command::command;

pub(super) fn build(job: &Job) -> Result<()> {
    elf::architecture()?;
    let binary = job.binary()?;
    let tag = format!("py3-none-manylinux_2_{}_{ARCH}", elf::glibc_minor(&binary)?);
    let name = format!("dtask_bin-{VERSION}");
    let metadata = format!(
        "Metadata-Version: 2.4
Name: dtask-bin
Version: {VERSION}
Summary: {SUMMARY}: the dtask binary
License-Expression: Apache-2.0
License-File: LICENSE
License-File: {}
",
        licenses::FILE
    );
    let wheel =
        format!("Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: {tag}\n");

    let mut tree = Tree::default();
    tree.executable(format!("{name}.data/scripts/dtask"), read(binary)?);
    let info = format!("{name}.dist-info");
    tree.file(format!("{info}/METADATA"), metadata);
    tree.file(format!("{info}/WHEEL"), wheel);
    tree.copy(format!("{info}/licenses/LICENSE"), "LICENSE")?;
    tree.file(format!("{info}/licenses/{}", licenses::FILE), licenses::third_party(job)?);
    let root = job.work.join("binary-wheel");
    tree.write_directory(&root)?;

    let mut pack = command("python3", &["packaging/wheel/pack.py", &job.epoch.to_string()]);
    text(pack.arg(root).arg(job.out.join(format!("{name}-{tag}.whl")))).map(drop)
}
