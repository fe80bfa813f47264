//! Reads what a Linux binary requires from the system, so that a package can declare it.

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

use super::text;
use crate::command::command;

/// The libraries of glibc and GCC. The Debian dependencies and the manylinux tag cover only these.
const SYSTEM_LIBRARIES: &[&str] =
    &["ld-linux", "libc.so", "libm.so", "libdl.so", "librt.so", "libpthread.so", "libgcc_s.so"];

/// The oldest glibc that Rust supports.
const GLIBC_MINOR_MIN: u32 = 17;

/// Returns N for a binary that needs glibc 2.N or later.
pub(super) fn glibc_minor(binary: &Path) -> Result<u32> {
    let mut readelf = command("readelf", &["--wide", "--dynamic", "--version-info"]);
    let report = text(readelf.arg(binary)).context("readelf, from binutils, is required")?;
    parse(&report)
}

/// This machine's architecture, as Debian and OCI name it.
pub(super) fn architecture() -> Result<&'static str> {
    ensure!(cfg!(target_os = "linux"), "it can be built only on Linux");
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => bail!("the architecture {other} is not supported; build the `tarball` instead"),
    }
}

fn parse(report: &str) -> Result<u32> {
    let mut newest = None;
    for line in report.lines() {
        if let Some((_, library)) = line.split_once("Shared library: [") {
            let library = library.trim_end_matches(']');
            let known = SYSTEM_LIBRARIES.iter().any(|name| library.starts_with(name));
            ensure!(known, "the binary needs {library}, which the packages do not declare");
        } else if let Some((_, rest)) = line.split_once("Name: GLIBC_") {
            let version = rest.split(' ').next().unwrap_or_default();
            let minor = match version {
                "ABI_DT_RELR" => Some(36),
                _ => version.split('.').nth(1).and_then(|minor| minor.parse::<u32>().ok()),
            };
            let minor = minor.with_context(|| format!("unknown symbol version GLIBC_{version}"))?;
            newest = newest.max(Some(minor));
        }
    }
    Ok(newest.context("the binary is not linked to glibc")?.max(GLIBC_MINOR_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn glibc_versions_compare_as_numbers() {
        let report = "Name: GLIBC_2.34  Flags: none\nName: GLIBC_2.9  Flags\nName: GLIBC_2.2.5 ";
        assert_eq!(parse(report).expect("a version"), 34);
    }

    #[test]
    fn library_outside_glibc_and_gcc_is_refused() {
        let report = "(NEEDED) Shared library: [libssl.so.3]\nName: GLIBC_2.34 ";
        let error = parse(report).expect_err("libssl is not declared");
        assert!(error.to_string().contains("libssl.so.3"), "{error}");
    }
}
