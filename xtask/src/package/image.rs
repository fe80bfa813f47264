//! The container image: one layer with the binary and its shared libraries.
//!
//! The archive is an OCI image layout. It also has the `manifest.json` that Docker reads when it
//! does not use containerd's image store. `docker save` writes the same combination.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::tree::Tree;
use super::{Job, SUMMARY, VERSION, elf, gzip, licenses, read, sha256, text};
use crate::command::command;

/// The user and group id that distroless images also use.
const USER: u64 = 65532;
const HOME: &str = "/var/lib/dtask";

pub(super) fn build(job: &Job) -> Result<()> {
    let architecture = elf::architecture()?;
    let layer = job.work.join("layer.tar");
    root_filesystem(job)?.write_tar(&layer, job.epoch)?;
    let mut date = command("date", &["--utc", "+%FT%TZ", &format!("--date=@{}", job.epoch)]);
    let created = text(&mut date)?;
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "created": created.trim(),
        "config": {
            "User": format!("{USER}:{USER}"),
            "Entrypoint": ["/usr/bin/dtask"],
            "Cmd": ["--help"],
            "Env": ["PATH=/usr/local/bin:/usr/bin:/bin"],
            "WorkingDir": HOME,
            "ExposedPorts": { "7100/tcp": {}, "7180/tcp": {} },
            "Labels": {
                "org.opencontainers.image.title": "DTask",
                "org.opencontainers.image.description": SUMMARY,
                "org.opencontainers.image.version": VERSION,
            },
        },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", sha256(&layer)?)] },
        "history": [{ "created": created.trim(), "created_by": "cargo xtask package image" }],
    });

    let mut archive = Tree::default();
    let mut blob = |kind: &str, content: Vec<u8>| -> Result<(String, Value)> {
        let file = job.work.join("blob");
        fs::write(&file, &content)?;
        let digest = sha256(&file)?;
        let descriptor = json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{digest}"),
            "size": content.len(),
        });
        let path = format!("blobs/sha256/{digest}");
        archive.file(&path, content);
        Ok((path, descriptor))
    };
    let (layer_path, layer) = blob("layer.v1.tar+gzip", gzip(&layer, 6)?)?;
    let (config_path, config) = blob("config.v1+json", config.to_string().into())?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": config,
        "layers": [layer],
    });
    let (_, mut manifest) = blob("manifest.v1+json", manifest.to_string().into())?;
    manifest["platform"] = json!({ "architecture": architecture, "os": "linux" });
    // containerd and Podman store an image under the long form of `dtask:VERSION`.
    manifest["annotations"] = json!({
        "io.containerd.image.name": format!("docker.io/library/dtask:{VERSION}"),
        "org.opencontainers.image.ref.name": VERSION,
    });
    let index = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": [manifest],
    });
    let docker = json!([{
        "Config": config_path,
        "RepoTags": [format!("dtask:{VERSION}")],
        "Layers": [layer_path],
    }]);
    archive.file("oci-layout", json!({ "imageLayoutVersion": "1.0.0" }).to_string());
    archive.file("index.json", index.to_string());
    archive.file("manifest.json", docker.to_string());
    archive.write_tar(&self::archive(job)?, job.epoch)
}

/// The path of the finished archive.
pub(super) fn archive(job: &Job) -> Result<PathBuf> {
    Ok(job.out.join(format!("dtask-{VERSION}-{}.oci.tar", elf::architecture()?)))
}

fn root_filesystem(job: &Job) -> Result<Tree> {
    let binary = job.binary()?;
    let mut root = Tree::default();
    root.executable("usr/bin/dtask", read(&binary)?);
    root.copy("usr/share/doc/dtask/LICENSE", "LICENSE")?;
    root.file(format!("usr/share/doc/dtask/{}", licenses::FILE), licenses::third_party(job)?);
    add_libraries(&mut root, &binary)?;
    let users =
        format!("root:x:0:0::/:/sbin/nologin\ndtask:x:{USER}:{USER}::{HOME}:/sbin/nologin\n");
    root.file("etc/passwd", users);
    root.file("etc/group", format!("root:x:0:\ndtask:x:{USER}:\n"));
    root.file("etc/nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n");
    root.directory("etc/dtask", 0o755, 0);
    root.directory("tmp", 0o1777, 0);
    root.directory(HOME, 0o750, USER);
    Ok(root)
}

/// Adds this machine's copies of the binary's libraries, with their licenses and versions.
fn add_libraries(root: &mut Tree, binary: &Path) -> Result<()> {
    let listing = text(command("ldd", &[]).env_remove("LD_LIBRARY_PATH").arg(binary))?;
    let libraries = listing.split_whitespace().filter(|word| word.starts_with('/'));
    let mut packages = BTreeSet::new();
    for library in libraries {
        root.executable(library, read(library)?);
        packages.insert(debian_package(Path::new(library))?);
        // Before version 2.34, glibc loads its name resolvers from separate files.
        if library.ends_with("/libc.so.6") && elf::glibc_minor(binary)? < 34 {
            for name in ["libnss_files.so.2", "libnss_dns.so.2", "libresolv.so.2"] {
                let resolver = Path::new(library).with_file_name(name);
                root.executable(&resolver, read(&resolver)?);
            }
        }
    }
    for package in packages {
        let name = package.split(':').next().unwrap_or_default();
        let copyright = format!("/usr/share/doc/{name}/copyright");
        root.copy(&copyright, &copyright)?;
        // Vulnerability scanners read the library versions from this directory.
        let fields = ["Package", "Status", "Source", "Version", "Architecture"];
        let format = fields.map(|field| format!("{field}: ${{{field}}}\n")).concat();
        let status =
            text(&mut command("dpkg-query", &["--show", "--showformat", &format, &package]))?;
        root.file(format!("var/lib/dpkg/status.d/{name}"), status);
    }
    for license in ["GPL-2", "GPL-3", "LGPL-2.1"] {
        let path = format!("/usr/share/common-licenses/{license}");
        root.copy(&path, &path)?;
    }
    Ok(())
}

/// The installed package that contains a library, such as `libc6:amd64`.
fn debian_package(library: &Path) -> Result<String> {
    // dpkg lists the file under either /lib or /usr/lib.
    let real = library.canonicalize()?;
    let pattern = format!("*/{}", real.strip_prefix("/usr").unwrap_or(&real).display());
    let owners = text(&mut command("dpkg-query", &["--search", &pattern.replace("//", "/")]));
    let owners = owners.with_context(|| {
        format!("cannot find the license of {}; build on Debian or Ubuntu", library.display())
    })?;
    let owner = owners.lines().find(|line| !line.contains("diversion"));
    let owner = owner.and_then(|line| line.split(": ").next()).unwrap_or_default();
    ensure!(!owner.is_empty(), "no package contains {}", library.display());
    Ok(owner.to_owned())
}
