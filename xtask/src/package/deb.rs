//! The Debian package. Its maintainer scripts are in `packaging/debian`.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::tree::Tree;
use super::{Job, SUMMARY, VERSION, contents, elf, gzip, read, text};
use crate::command::command;

pub(super) fn build(job: &Job) -> Result<()> {
    let architecture = elf::architecture()?;
    // In Debian, only a tilde sorts a pre-release before its release.
    let version = VERSION.replacen('-', "~", 1);
    let maintainer = maintainer();

    let mut tree = Tree::default();
    contents::add(&mut tree, job, "usr", "vendor-completions")?;
    tree.copy("usr/lib/systemd/system", "packaging/systemd")?;
    tree.copy("etc/dtask", "packaging/config")?;
    tree.copy("etc/needrestart/conf.d/dtask.conf", "packaging/debian/needrestart.conf")?;
    tree.copy("usr/share/doc/dtask/copyright", "packaging/debian/copyright")?;
    tree.copy("usr/share/lintian/overrides/dtask", "packaging/debian/lintian-overrides")?;
    tree.file("usr/share/doc/dtask/NEWS.gz", gzip(Path::new("CHANGELOG.md"), 9)?);
    let date = text(&mut command("date", &["-uR", &format!("--date=@{}", job.epoch)]))?;
    let changelog = job.work.join("changelog");
    let entry = format!("dtask ({version}) stable; urgency=medium\n\n  * See NEWS.gz.\n\n");
    fs::write(&changelog, format!("{entry} -- {maintainer}  {date}"))?;
    tree.file("usr/share/doc/dtask/changelog.gz", gzip(&changelog, 9)?);

    let paths: Vec<String> = tree.files().map(|(path, _)| path.display().to_string()).collect();
    let (conffiles, others): (Vec<_>, Vec<_>) = paths.iter().partition(|it| it.starts_with("etc/"));
    let kibibytes: usize = tree.files().map(|(_, content)| content.len().div_ceil(1024)).sum();
    let glibc = elf::glibc_minor(&job.binary()?)?;
    let control = format!(
        "Package: dtask
Version: {version}
Architecture: {architecture}
Maintainer: {maintainer}
Installed-Size: {kibibytes}
Depends: libc6 (>= 2.{glibc}), libgcc-s1, passwd
Suggests: postgresql, prometheus
Section: admin
Priority: optional
Description: {SUMMARY}
 DTask runs commands, HTTP requests and functions on workers, either now, later
 or on a schedule. Its scheduler nodes replicate their state with Raft.
 .
 This package contains the command line and the systemd units of the scheduler
 and the worker. It does not start or restart either service.
"
    );
    tree.file("DEBIAN/control", control);
    let conffiles: Vec<String> = conffiles.iter().map(|path| format!("/{path}\n")).collect();
    tree.file("DEBIAN/conffiles", conffiles.concat());
    for script in ["postinst", "prerm", "postrm"] {
        tree.executable(format!("DEBIAN/{script}"), read(format!("packaging/debian/{script}"))?);
    }
    // An empty entry gives the file its mode, whatever the umask is.
    tree.file("DEBIAN/md5sums", "");
    let root = job.work.join("deb");
    tree.write_directory(&root)?;
    let sums = text(command("md5sum", &[]).args(others).current_dir(&root))?;
    fs::write(root.join("DEBIAN/md5sums"), sums)?;

    let mut build = command("dpkg-deb", &["--root-owner-group", "-Zgzip", "-z6", "--build"]);
    build.arg(root).arg(job.out.join(format!("dtask_{VERSION}_{architecture}.deb")));
    text(build.env("SOURCE_DATE_EPOCH", job.epoch.to_string())).map(drop)
}

/// Reads the variables that Debian's own tools use. The default address cannot receive mail.
fn maintainer() -> String {
    let name = std::env::var("DEBFULLNAME").unwrap_or_else(|_| "DTask maintainers".to_owned());
    let email = std::env::var("DEBEMAIL").unwrap_or_else(|_| "nobody@dtask.invalid".to_owned());
    format!("{name} <{email}>")
}
