//! Tests that the files in which DTask keeps payloads are private, whatever the umask is.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use dtask_tests::process::{binary, free_port};

/// Runs a script in `folder` with the umask 0. `$0` is the binary.
fn shell(folder: &Path, script: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-ec").arg(format!("umask 0; {script}")).arg(binary("dtask")).current_dir(folder);
    command
}

fn mode(path: &Path) -> Result<u32> {
    Ok(fs::metadata(path)?.permissions().mode() & 0o777)
}

#[test]
fn data_of_dtask_dev_and_exports_are_private() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (folder, [grpc, http]) = (folder.path(), [free_port()?, free_port()?]);
    // A directory that the user has created does not protect the files in it.
    fs::create_dir(folder.join("given"))?;
    for (dir, script) in [
        ("new", "\"$0\" export > all.yaml; \"$0\" export -o json > all.json"),
        ("given", "\"$0\" export --dir exported"),
    ] {
        let dev = format!("dev --dir {dir} --grpc 127.0.0.1:{grpc} --http 127.0.0.1:{http}");
        let mut dev = shell(folder, &format!("exec \"$0\" {dev}")).stdout(Stdio::null()).spawn()?;
        let script = format!(
            "for try in $(seq 100); do \"$0\" submit --id a --wait -- true && break; sleep 0.1; done
             \"$0\" submit --every 1h -- true; {script}; test -n \"$(ls {dir}/*.db)\""
        );
        let done = shell(folder, &script).env("DTASK_SERVER", format!("127.0.0.1:{grpc}")).output();
        dev.kill()?;
        dev.wait()?;
        let done = done?;
        ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    let readable = "find new given/* exported all.* -prune ! -name dev.json -perm /077
                    find exported new/*/*.log -perm /077";
    let found = shell(folder, readable).output()?;
    ensure!(found.status.success() && found.stdout.is_empty(), "{found:?}");
    Ok(())
}

#[test]
fn importer_protects_a_new_output_file_and_keeps_a_chosen_mode() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = |name| folder.path().join(name);
    fs::write(path("crontab"), "0 2 * * * PGPASSWORD=hunter2 pg_dump shop\n")?;
    for (name, mode) in [("shared", 0o640), ("log", 0o644)] {
        fs::write(path(name), "earlier\n")?;
        fs::set_permissions(path(name), Permissions::from_mode(mode))?;
    }
    for (redirect, name, expected) in
        [(">", "new", 0o600), (">", "shared", 0o640), (">>", "log", 0o644)]
    {
        let script = format!("\"$0\" import crontab crontab {redirect} {name}");
        ensure!(shell(folder.path(), &script).output()?.status.success(), "{script}");
        ensure!(fs::read_to_string(path(name))?.contains("pg_dump"), "{name} is incomplete");
        assert_eq!(mode(&path(name))?, expected, "{name}");
    }
    Ok(())
}
