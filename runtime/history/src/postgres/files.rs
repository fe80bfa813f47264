//! libpq's password file (`~/.pgpass`) and service file (`~/.pg_service.conf`).

use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};

/// Looks up an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The password of the first line that matches one of `hosts`, the port, the database and the user.
/// Fails if the file exists but cannot be read or is accessible to other users.
pub(super) fn password(path: &Path, hosts: &[&str], rest: [&str; 3]) -> Result<Option<String>> {
    let cannot_read = || format!("cannot read the password file {}", path.display());
    let mode = match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata.with_context(cannot_read)?.permissions().mode(),
    };
    ensure!(
        mode & 0o077 == 0,
        "the password file {} is ignored because its group or others have access; set its mode to \
         0600",
        path.display()
    );
    let text = std::fs::read(path).with_context(cannot_read)?;
    Ok(find_password(&String::from_utf8_lossy(&text), hosts, rest))
}

pub(super) fn find_password(text: &str, hosts: &[&str], rest: [&str; 3]) -> Option<String> {
    let matches = |field: &str, value: &str| field == "*" || field == value;
    text.lines().filter(|line| !line.starts_with('#')).map(fields).find_map(|fields| {
        let [host, port, database, user, password @ ..] = &fields[..] else { return None };
        let is_match = hosts.iter().any(|name| matches(host, name))
            && [port, database, user].iter().zip(rest).all(|(field, value)| matches(field, value));
        (is_match && !password.is_empty()).then(|| password.join(":"))
    })
}

/// Splits a line at its colons. A backslash escapes the next character.
fn fields(line: &str) -> Vec<String> {
    let (mut fields, mut field, mut characters) = (Vec::new(), String::new(), line.chars());
    while let Some(character) = characters.next() {
        match character {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}

/// The parameters of a service, from the user's file or else from the system's. Fails if neither
/// file defines the service, or its section is malformed.
pub(super) fn service(name: &str, environment: Environment<'_>) -> Result<Vec<(String, String)>> {
    let in_home = || Some(format!("{}/.pg_service.conf", environment("HOME")?));
    let system = environment("PGSYSCONFDIR").unwrap_or_else(|| "/etc/postgresql-common".to_owned());
    let paths = environment("PGSERVICEFILE").or_else(in_home).into_iter();
    let paths: Vec<_> = paths.chain([format!("{system}/pg_service.conf")]).collect();
    let heading = format!("[{name}]");
    for path in paths.iter().filter(|path| Path::new(path).exists()) {
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
        let lines = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
        let mut section = lines.skip_while(|line| *line != heading);
        if section.next().is_some() {
            let pairs = section.take_while(|line| !line.starts_with('[')).map(|line| {
                let (name, value) = line.split_once('=')?;
                Some((name.trim().to_owned(), value.trim().to_owned()))
            });
            let malformed = || format!("a line under {heading} in {path} is not NAME=VALUE");
            return pairs.collect::<Option<_>>().with_context(malformed);
        }
    }
    bail!("the service `{name}` is not defined in {}", paths.join(" or "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_matching_line_gives_the_password() {
        let text = "#*:*:*:*:comment\nshort:line\ndb:5432:history:me:a\\:b\\\\\r\n\
                    \\:\\:1:*:*:me:six\n*:*:*:me:any\n";
        let find = |host, user| find_password(text, &[host], ["5432", "history", user]);
        assert_eq!(find("db", "me").as_deref(), Some("a:b\\"));
        assert_eq!(find("::1", "me").as_deref(), Some("six"));
        assert_eq!(find("other", "me").as_deref(), Some("any"));
        assert_eq!(find("db", "you"), None);
    }
}
