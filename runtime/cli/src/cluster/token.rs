//! The `dtask token` commands, which manage access tokens and access files.

use std::fmt::Write as _;
use std::fs::Permissions;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use dtask_client::Services;
use dtask_client::api::when::now;
use dtask_client::credentials::access::AccessFile;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::{parse_duration_ms, shell_operand};
use dtask_proto::json::names::name;
use dtask_proto::v1;
use rustix::fs::{Mode, OFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, openat, renameat};
use tonic::{Code, Response, Status};

use super::sessions;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files::input;
use crate::show::out::{self, Printer};
use crate::show::times;
use crate::task::parse::duration_ms;

/// `dtask token …`
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create an access token and print or save its access file
    ///
    /// An access file holds the node addresses, the cluster's CA certificates and the secret token,
    /// which cannot be shown again. Clients and workers use the file with --access FILE or
    /// DTASK_ACCESS. Pass --namespace to restrict the token to one namespace.
    #[command(after_help = "Examples:\n  \
        dtask token create ci --role submit --type exec --expires 90d --out ci.access\n  \
        dtask token create w7 --role worker --type resize --out w7.access\n  \
        dtask token create shop --role operate --namespace shop --out shop.access")]
    Create {
        /// Unique token name, used in the audit log and to revoke the token
        name: String,
        /// Role to grant
        #[arg(long, value_enum)]
        role: Role,
        /// Restrict the token to this task type; repeatable. Default: every type except `exec` and
        /// `http`, which only an admin token has by default. Use '*' to include them
        #[arg(long = "type", value_name = "TYPE")]
        types: Vec<String>,
        /// Restrict the token to this queue; repeatable [default: all queues]
        #[arg(long, value_name = "QUEUE")]
        queue: Vec<String>,
        /// Let the worker's durable functions create children and compensations, with the types and
        /// queues of the token. Only for the worker role
        #[arg(long)]
        children: bool,
        /// Lifetime of the token, such as 12h or 90d [default: never expires]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
        /// Write the access file to this new file, readable only by you [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Give an access token a new secret, and print or save its access file
    ///
    /// The token keeps its name and permissions. The earlier secret stays valid for the overlap, in
    /// which you distribute the new file and restart its workers. `dtask token list` shows whether
    /// it is still in use.
    #[command(
        after_help = "Examples:\n  dtask token rotate ci --overlap 1d --out ci.new.access\n  \
        dtask token rotate leaked --overlap 0s --out new.access"
    )]
    Rotate {
        /// Token name, as listed by `dtask token list`
        name: String,
        /// How long the earlier secret stays valid
        #[arg(long, value_name = "DURATION", default_value = "1h")]
        overlap: String,
        /// Lifetime of the token from now, such as 90d [default: the same lifetime as before]
        #[arg(long, value_name = "DURATION")]
        expires: Option<String>,
        /// Write the access file to this new file, readable only by you [default: standard output]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Update the node addresses and CA certificates in an access file, keeping its token
    ///
    /// Use this command when you rotate the cluster key or move nodes. It requires --cluster-key
    /// or --node-cert.
    #[command(
        after_help = "Examples:\n  dtask token refresh w7.access --cluster-key /etc/dtask/cluster.key"
    )]
    Refresh {
        /// Access file to update
        file: PathBuf,
    },
    /// List access tokens with their roles, restrictions, expiry and last use, but not their secrets
    #[command(after_help = "Examples:\n  dtask token list")]
    List,
    /// List the sessions of people and workloads that have logged in
    #[command(after_help = "Examples:\n  dtask token sessions --subject corp:alice@example.com")]
    Sessions {
        /// List only the sessions of this person, workload or access token
        #[arg(long)]
        subject: Option<String>,
    },
    /// Revoke an access token or a session immediately and close its connections
    #[command(after_help = "Examples:\n  dtask token revoke ci\n  \
        dtask token revoke --subject corp:alice@example.com")]
    Revoke {
        /// Name, as listed by `dtask token list` or `dtask token sessions`
        #[arg(required_unless_present = "subject")]
        name: Option<String>,
        /// Revoke all sessions of this person, workload or access token instead
        #[arg(long, conflicts_with = "name")]
        subject: Option<String>,
    },
}

/// The role of an access token.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Role {
    /// View tasks and cluster state, including payloads and logs
    Read,
    /// Like `read`, and also submit, update and cancel tasks
    Submit,
    /// Like `submit`, and also act on tasks in bulk, pause and limit queues, pause the cluster,
    /// drain workers and transfer leadership
    Operate,
    /// Like `operate`, and also manage access tokens, take backups and change cluster membership
    Admin,
    /// Only connect as a worker and run tasks
    Worker,
    /// Only read /metrics, for Prometheus
    Metrics,
}

impl TokenCommand {
    pub(crate) async fn run(self, client: &Client, out: &Printer) -> Result<(), Failure> {
        match self {
            Self::Create { name, role, types, queue, children, expires, out: file } => {
                let request = v1::CreateTokenRequest {
                    children,
                    name,
                    role: v1::AccessRole::from(role).into(),
                    types,
                    queues: queue,
                    expires_at: expiry(expires)?,
                };
                let remedy = format!(
                    "run `dtask token revoke {}` and create it again",
                    shell_operand(&request.name)
                );
                save_secret(file, create(client, &request), &remedy).await.map(drop)
            }
            Self::Rotate { name, overlap, expires, out: file } => {
                let overlap = duration_ms("overlap", Some(&overlap))?;
                let request =
                    v1::RotateTokenRequest { name, overlap, expires_at: expiry(expires)? };
                let rotate = client.call(ResendPolicy::Once, async |mut to| {
                    to.access.rotate_token(request.clone()).await
                });
                let token = save_secret(file, rotate, "rotate it again").await?;
                out::note(&match token.overlap_ends_at {
                    Some(end) => {
                        format!(
                            "the earlier secret expires {}; restart its workers with the new file before then",
                            times::relative(now(), end)
                        )
                    }
                    None => "the earlier secret is no longer valid".to_owned(),
                });
                Ok(())
            }
            Self::Refresh { file } => refresh(&file, client).await,
            Self::List => {
                let listed = list(client).await?;
                out.show(&listed, table)?;
                if let Some(note) = unasked(&listed).filter(|_| out.is_table()) {
                    out::note(&note);
                }
                Ok(())
            }
            Self::Sessions { subject } => {
                sessions::list(client, &subject.unwrap_or_default(), out).await
            }
            Self::Revoke { subject: Some(subject), .. } => {
                sessions::revoke(client, subject, out).await
            }
            Self::Revoke { name, subject: None } => {
                let request = v1::RevokeTokenRequest { name: name.unwrap_or_default() };
                let revoked = client
                    .call(ResendPolicy::SameId, async |mut to| {
                        let answer = to.access.revoke_token(request.clone()).await;
                        // If a resent request finds no token, the first one revoked it.
                        let done = to.is_resend && answer.as_ref().is_err_and(is_not_found);
                        let name = request.name.clone();
                        let revoked = v1::AccessToken { name, ..Default::default() };
                        if done { Ok(Response::new(revoked)) } else { answer }
                    })
                    .await?;
                out.show(&revoked, |revoked| format!("access token {} is revoked\n", revoked.name))
            }
        }
    }
}

async fn create(
    client: &Client,
    request: &v1::CreateTokenRequest,
) -> Result<v1::CreateTokenResponse, Failure> {
    let send = async |mut to: Services| to.access.create_token(request.clone()).await;
    client.call(ResendPolicy::Once, send).await
}

pub(super) async fn list(client: &Client) -> Result<v1::ListTokensResponse, Failure> {
    let list = async |mut to: Services| to.access.list_tokens(v1::ListTokensRequest {}).await;
    client.call_with_wait(Duration::from_secs(2), ResendPolicy::Read, list).await
}

/// The note about the nodes whose uses of the tokens are missing, if there are any.
pub(super) fn unasked(list: &v1::ListTokensResponse) -> Option<String> {
    let nodes = Vec::from_iter(list.unasked_nodes.iter().map(|id| format!("node {id}")));
    (!nodes.is_empty()).then(|| {
        format!(
            "note: the uses of tokens at {} are unknown, so a token may have been used later",
            nodes.join(", ")
        )
    })
}

fn expiry(lifetime: Option<String>) -> Result<Option<i64>, Failure> {
    let ms = lifetime.map(|text| parse_duration_ms("expires", &text)).transpose()?;
    Ok(ms.map(|ms| (now() + Duration::from_millis(ms)).as_micros()))
}

/// Sends a request that returns a secret, and prints or saves its access file.
async fn save_secret(
    path: Option<PathBuf>,
    request: impl Future<Output = Result<v1::CreateTokenResponse, Failure>>,
    remedy: &str,
) -> Result<v1::AccessToken, Failure> {
    // Create the file first, so that no secret is created that cannot be saved.
    let file = path.as_deref().map(create_private_file).transpose()?;
    let created = request.await.inspect_err(|_| drop(path.as_ref().map(std::fs::remove_file)))?;
    let (token, text) = (created.token.clone().unwrap_or_default(), access_file(created)?);
    let Some((mut file, path)) = file.zip(path) else {
        out::make_stdout_private();
        return out::raw(text.as_bytes()).map(|()| token);
    };
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    let hint = format!("the token was created but not saved; {remedy}");
    written.map_err(|error| cannot_write(&path, &error).hint(hint))?;
    out::note(&format!("created the access file {}; keep it secret", path.display()));
    Ok(token)
}

/// The extended attribute that holds a file's POSIX access control list.
const ACL: &str = "system.posix_acl_access";

/// Updates an access file atomically, keeping its owner, mode and ACL.
async fn refresh(path: &Path, client: &Client) -> Result<(), Failure> {
    let cannot = |error: std::io::Error| {
        Failure::usage(format!("cannot refresh {}: {error}", path.display()))
    };
    // Root may refresh a worker's file, and that worker could replace any path component with a
    // link. So every step uses one directory handle, and the contents, owner and mode are read from
    // one open file and set on one open file.
    let (name, folder) = (path.file_name().unwrap_or_default(), path.with_file_name("."));
    let folder = std::fs::File::open(folder).map_err(cannot)?;
    let open = |name: &std::ffi::OsStr, how: OFlags| -> std::io::Result<std::fs::File> {
        Ok(openat(&folder, name, how | OFlags::NOFOLLOW, Mode::RUSR | Mode::WUSR)?.into())
    };
    let file = open(name, OFlags::RDONLY | OFlags::NONBLOCK)
        .map_err(|error| cannot(error).hint("pass an existing access file, not a symbolic link"))?;
    let metadata = file.metadata().map_err(cannot)?;
    // Without the ACL, its mask in the group bits would give access to the whole group.
    let mut list = [0; 4_096];
    let listed = fgetxattr(&file, ACL, &mut list[..]).ok();
    let text = input::read_file(file, input::MAX_BYTES).and_then(|it| input::decode(&it));
    let old = AccessFile::parse(path, &text.map_err(cannot)?).map_err(Failure::usage)?;
    let authority = client.config().ca_certificates().ok_or_else(|| {
        Failure::usage("cannot derive the cluster's CA certificate without its key")
            .hint("pass --cluster-key FILE")
    })?;
    let send = async |mut to: Services| to.cluster.get_cluster(v1::GetClusterRequest {}).await;
    let nodes =
        client.call(ResendPolicy::Read, send).await?.nodes.into_iter().map(|node| node.grpc);
    let servers = nodes.filter(|at| !at.is_empty()).collect();
    let access = AccessFile { servers, token: old.token, authority: authority.to_owned() };
    let text = toml::to_string(&access);
    let text = text.map_err(|error| Failure::new(code::REFUSED, error.to_string()))?;
    let new = Path::new(name).with_extension(format!("{}.new", std::process::id()));
    let mut file =
        open(new.as_os_str(), OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL).map_err(cannot)?;
    // Only root can change the owner. For other users the new file stays private to them.
    if std::os::unix::fs::fchown(&file, Some(metadata.uid()), Some(metadata.gid())).is_ok() {
        file.set_permissions(Permissions::from_mode(metadata.mode() & 0o666)).map_err(cannot)?;
        // The file may have inherited an ACL from its directory.
        let _or_has_none = fremovexattr(&file, ACL);
        if let Some(len) = listed {
            fsetxattr(&file, ACL, &list[..len], XattrFlags::empty())
                .map_err(|it| cannot(it.into()))?;
        }
    }
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.and_then(|()| Ok(renameat(&folder, &new, &folder, name)?)).map_err(cannot)
}

fn is_not_found(status: &Status) -> bool {
    status.code() == Code::NotFound
}

impl From<Role> for v1::AccessRole {
    fn from(role: Role) -> Self {
        match role {
            Role::Read => Self::Read,
            Role::Submit => Self::Submit,
            Role::Operate => Self::Operate,
            Role::Admin => Self::Admin,
            Role::Worker => Self::Worker,
            Role::Metrics => Self::Metrics,
        }
    }
}

fn create_private_file(path: &Path) -> Result<std::fs::File, Failure> {
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.map_err(|error| cannot_write(path, &error))
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::usage(format!("--out: cannot write {}: {error}", path.display()))
        .hint("choose a file that does not exist yet, in a directory that you can write to")
}

fn access_file(created: v1::CreateTokenResponse) -> Result<String, Failure> {
    let v1::CreateTokenResponse { token, secret, authority, servers } = created;
    let what = token.unwrap_or_default();
    let role = name::<v1::AccessRole>(what.role).unwrap_or_default();
    let mut text =
        format!("# DTask access file for token {} (role {role}). Keep it secret.\n", what.name);
    let access = AccessFile { servers, token: secret, authority };
    let rest = toml::to_string(&access);
    let rest = rest.map_err(|error| Failure::new(code::REFUSED, error.to_string()))?;
    let _ = write!(text, "{rest}");
    Ok(text)
}

fn last_use(token: &v1::AccessToken, is_recorded: bool) -> String {
    let unused = if is_recorded { "not seen" } else { "unknown" };
    let ago =
        |at: Option<i64>| at.map_or_else(|| unused.to_owned(), |at| times::relative(now(), at));
    match token.overlap_ends_at.map(|end| times::relative(now(), end)) {
        Some(end) => format!(
            "{}; earlier secret {}, expires {end}",
            ago(token.used_at),
            ago(token.overlap_used_at)
        ),
        None => ago(token.used_at),
    }
}

fn table(list: &v1::ListTokensResponse) -> String {
    let rows = list.tokens.iter().map(|token| {
        let all =
            |words: &[String]| if words.is_empty() { "all".to_owned() } else { words.join(",") };
        let is_limited = !matches!(
            token.role(),
            v1::AccessRole::Admin | v1::AccessRole::Read | v1::AccessRole::Metrics
        );
        let types = match token.types.is_empty() && is_limited {
            true => "all except exec and http".to_owned(),
            false => all(&token.types),
        };
        let role = name::<v1::AccessRole>(token.role).unwrap_or_default();
        [
            token.name.clone(),
            if token.children { format!("{role} with children") } else { role.to_owned() },
            types,
            all(&token.queues),
            times::relative(now(), token.created_at),
            token.expires_at.map_or_else(|| "never".to_owned(), |at| times::relative(now(), at)),
            last_use(token, list.cluster_keys > 0),
        ]
    });
    out::table(["NAME", "ROLE", "TYPES", "QUEUES", "CREATED", "EXPIRES", "LAST USED"], rows)
}
