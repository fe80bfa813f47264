//! The access file that `dtask login` writes. Its first line is a comment that describes the
//! session, so that every SDK reads it like any other access file.

use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use dtask_client::api::when::now;
use dtask_client::credentials::access::AccessFile;
use serde::{Deserialize, Serialize};

use crate::ServerOption;
use crate::failure::{Failure, code};
use crate::show::times;

const MARK: &str = "# DTask session; keep this file secret. ";

/// What it takes to end a session, or to begin the next one.
#[derive(Deserialize, Serialize)]
pub(super) struct Login {
    pub(super) url: String,
    pub(super) ca: Option<PathBuf>,
    pub(super) subject: String,
    /// In Unix microseconds.
    pub(super) expires_at: i64,
}

impl Login {
    fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text.lines().next()?.strip_prefix(MARK)?).ok()
    }

    pub(super) fn has_expired(&self) -> bool {
        self.expires_at <= now().as_micros()
    }

    /// Reads an earlier login. Fails for any other file, which must not be replaced or deleted.
    pub(super) fn read(path: &Path) -> Result<Option<(Self, AccessFile)>, Failure> {
        // An empty file may come from `mktemp`.
        if std::fs::metadata(path).map_or(true, |it| it.is_file() && it.len() == 0) {
            return Ok(None);
        }
        let text = path.is_file().then(|| dtask_client::text::read(path).ok()).flatten();
        let found = text.and_then(|it| Self::parse(&it).zip(AccessFile::parse(path, &it).ok()));
        found.map(Some).ok_or_else(|| {
            Failure::usage(format!("{} was not written by `dtask login`", path.display()))
                .hint("pass another path with --out")
        })
    }

    /// Replaces the file in one step, because other commands may be reading it.
    pub(super) fn write(&self, path: &Path, access: &AccessFile) -> std::io::Result<()> {
        let rest = toml::to_string(access).map_err(std::io::Error::other)?;
        let text = format!("{MARK}{}\n{rest}", serde_json::to_string(self)?);
        if let Some(folder) = path.parent() {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        }
        let new = path.with_extension(format!("{}.new", uuid::Uuid::new_v4()));
        let mut file =
            std::fs::File::options().write(true).create_new(true).mode(0o600).open(&new)?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
        written
            .and_then(|()| std::fs::rename(&new, path))
            .inspect_err(|_| drop(std::fs::remove_file(&new)))
    }
}

/// The default path of the access file below the configuration directory.
const NAME: &str = "dtask/login.access";

fn directory(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|it| it.is_absolute())
}

pub(super) fn default_path() -> Option<PathBuf> {
    let root = directory("XDG_CONFIG_HOME").or_else(|| Some(directory("HOME")?.join(".config")))?;
    Some(root.join(NAME))
}

/// Every default path at which this user may have saved a login. The shell in which the user logs
/// in can have other variables than this process.
pub(crate) fn possible_paths(account_home: Option<PathBuf>) -> Vec<PathBuf> {
    let homes = directory("HOME").into_iter().chain(account_home);
    let roots = directory("XDG_CONFIG_HOME").into_iter().chain(homes.map(|it| it.join(".config")));
    roots.map(|root| root.join(NAME)).collect()
}

/// The access file of the last login, for a command without credentials. It does not apply if the
/// user has named servers that it does not list, which may belong to another cluster.
pub(crate) fn saved_access(servers: ServerOption<'_>) -> Option<PathBuf> {
    let path = default_path().filter(|path| path.exists())?;
    let lists = |access: AccessFile| servers.addresses.iter().all(|it| access.servers.contains(it));
    (!servers.is_explicit || AccessFile::read(&path).is_ok_and(lists)).then_some(path)
}

/// Reads any access file. Fails if it holds a session that has expired.
pub(crate) fn read_access(path: &Path) -> Result<AccessFile, Failure> {
    let wrong = |why: String| Failure::usage(format!("--access: {why}"));
    let text = dtask_client::text::read(path);
    let text = text.map_err(|error| wrong(format!("cannot read {}: {error}", path.display())))?;
    if let Some(Login { url, subject, expires_at, .. }) =
        Login::parse(&text).filter(Login::has_expired)
    {
        let ago = times::relative(now(), expires_at);
        let hint = match default_path().as_deref() == Some(path) {
            true => {
                "log in again with `dtask login`, or forget the session with --logout".to_owned()
            }
            false => format!("log in again with `dtask login --out {}`", path.display()),
        };
        let message = format!("the session of {subject} at {url} expired {ago}");
        return Err(Failure::new(code::REFUSED, message).hint(hint));
    }
    AccessFile::parse(path, &text).map_err(wrong)
}
