//! `dtask login`, which gets a session through single sign-on and saves its access file. It uses a
//! node's HTTP port, whose certificate a client can verify before it has an access file.

mod browser;
mod file;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use dtask_client::api::http::parse_url;
use dtask_client::api::when::now;
use dtask_client::api::{ApiError, Reason};
use dtask_client::credentials::access::AccessFile;
use dtask_client::net::http::{TlsConnector, Url, fetch, tls_connector_for};
use dtask_proto::v1;
use dtask_server::edge::sso::messages::{ExchangeRequest, Exchanged, StartRequest, Started};
use dtask_server::edge::sso::refused_by_provider;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::file::Login;
pub(crate) use self::file::{possible_paths, read_access, saved_access};
use crate::failure::{Failure, code};
use crate::files::input::read_text_up_to;
use crate::global_options::GlobalOptions;
use crate::show::out::{self, Printer};
use crate::show::times;

/// A node may need several requests to the provider, of up to 10 s each.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// How often a request is sent, a second apart, during an election, a restart or a burst of logins.
const ATTEMPTS_MAX: u32 = 30;
/// How long a login waits to revoke the session that it replaces, whose cluster may be gone.
const REPLACED_WAIT: Duration = Duration::from_secs(5);
const JWT_BYTES_MAX: usize = 60 << 10;

/// `dtask login`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  dtask login https://dtask.example.com
  dtask login https://10.0.0.1:7180 --ca dtask-ca.pem --jwt-file /var/run/secrets/dtask/token
  dtask login --logout")]
pub(crate) struct LoginArgs {
    /// Address of the web UI or of a node's HTTP port [default: that of the last login]
    #[arg(env = "DTASK_LOGIN_URL")]
    url: Option<String>,
    /// PEM certificates to trust for that address besides the public CAs, such as the output of
    /// `dtask cluster ca`
    #[arg(long, env = "DTASK_LOGIN_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Name of the provider or workload issuer, if the cluster has several
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Exchange the workload's JWT in this file (- for standard input) instead of using a browser.
    /// DTASK_JWT can hold the JWT itself
    #[arg(long, env = "DTASK_JWT_FILE", value_name = "FILE")]
    jwt_file: Option<PathBuf>,
    /// Print the address of the login page without opening a browser
    #[arg(long)]
    no_browser: bool,
    /// Ask the provider to let you choose another account than the one that is logged in there
    #[arg(long)]
    other_account: bool,
    /// Access file to write, or with --logout to delete [default: ~/.config/dtask/login.access]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Revoke the session and delete its access file
    #[arg(long)]
    logout: bool,
}

impl LoginArgs {
    pub(crate) async fn run(self, options: &GlobalOptions, out: &Printer) -> Result<(), Failure> {
        let path = self.out.clone().or_else(file::default_path).ok_or_else(|| {
            Failure::usage("cannot find your home directory").hint("set HOME, or pass --out FILE")
        })?;
        let last = Login::read(&path)?;
        if self.logout {
            return log_out(&path, last, self.ca).await;
        }
        let (url, ca) = match (self.url.clone(), self.ca.clone(), &last) {
            (Some(url), ca, _) => (url, ca),
            (None, ca, Some((last, _))) => (last.url.clone(), ca.or_else(|| last.ca.clone())),
            (None, _, None) => {
                return Err(Failure::usage(
                    "the cluster's address is required for the first login, and after a logout",
                )
                .hint("pass the address of the web UI, such as https://dtask.example.com"));
            }
        };
        let mut site = Site::new(&url, ca.as_deref())?;
        let request =
            ExchangeRequest { namespace: options.namespace.clone(), ..self.prove(&site).await? };
        site.is_person = request.jwt.is_none();
        // A provider accepts a code only once.
        let attempts = if request.jwt.is_some() { ATTEMPTS_MAX } else { 1 };
        let Exchanged { secret, session, authority, servers } =
            site.call("v1/sso/exchange", &request, attempts).await?;
        let end = session.expires_at.parse::<jiff::Timestamp>().map_err(|_| site.not_dtask())?;
        let (subject, expires_at) = (session.subject.clone(), end.as_microsecond());
        let ca = ca.map(|path| std::path::absolute(&path).unwrap_or(path));
        let access = AccessFile { servers, token: secret, authority };
        Login { url, ca, subject, expires_at }.write(&path, &access).map_err(|error| {
            Failure::usage(format!("cannot write {}: {error}", path.display()))
                .hint("log in again with --out FILE, in a directory that you can write to")
        })?;
        // Other jobs of a workload may still be using its earlier session.
        if let Some((last, access)) = last.filter(|_| request.jwt.is_none()) {
            let revoked =
                tokio::time::timeout(REPLACED_WAIT, revoke(&last, &access, None, 1)).await;
            if !matches!(revoked, Ok(Ok(()))) {
                out::note(&format!("warning: cannot revoke your earlier session at {}", last.url));
            }
        }
        if self.out.is_none() && options.access.is_some() {
            out::note(
                "warning: other commands will use the file in --access or DTASK_ACCESS instead",
            );
        }
        out.show(&session, |it| {
            let place =
                (!it.namespace.is_empty()).then(|| format!(" in the namespace {}", it.namespace));
            format!(
                "logged in as {} with the {} role{}\nthe session expires {}; its access file is {}",
                it.subject,
                it.role,
                place.unwrap_or_default(),
                times::relative(now(), expires_at),
                path.display()
            )
        })
    }

    /// Gets the proof of the caller's identity: a workload's JWT, or the code of a person's login.
    async fn prove(&self, site: &Site) -> Result<ExchangeRequest, Failure> {
        let provider = self.provider.clone();
        let jwt = self.jwt_file.as_deref().map(|path| read_text_up_to(path, JWT_BYTES_MAX));
        let jwt = jwt.transpose().map_err(|why| Failure::usage(format!("--jwt-file: {why}")))?;
        if let Some(jwt) = jwt.or_else(|| std::env::var("DTASK_JWT").ok()) {
            if jwt.trim().is_empty() {
                return Err(Failure::usage("the JWT in --jwt-file or DTASK_JWT is empty"));
            }
            return Ok(ExchangeRequest { jwt: Some(jwt), provider, ..Default::default() });
        }
        let start = StartRequest { provider, other_account: self.other_account };
        let login: Started = site.call("v1/sso/start", &start, ATTEMPTS_MAX).await?;
        let mut reply = browser::authorize(&login, !self.no_browser).await?;
        let (code, iss) = (reply.remove("code"), reply.remove("iss"));
        if code.is_none() {
            let get = |name: &str| reply.get(name).map(String::as_str);
            let error = get("error").unwrap_or("no code");
            return Err(refused_by_provider(error, get("error_description")).into());
        }
        let (provider, verifier) = (Some(login.provider), Some(login.verifier));
        Ok(ExchangeRequest { code, iss, provider, verifier, ..Default::default() })
    }
}

async fn log_out(
    path: &Path,
    last: Option<(Login, AccessFile)>,
    ca: Option<PathBuf>,
) -> Result<(), Failure> {
    let Some((login, access)) = last else {
        out::note("you are not logged in");
        return Ok(());
    };
    revoke(&login, &access, ca.as_deref(), ATTEMPTS_MAX).await.map_err(|it| {
        it.hint(format!("the session may still be valid; try again, or delete {}", path.display()))
    })?;
    std::fs::remove_file(path)
        .map_err(|error| Failure::usage(format!("cannot delete {}: {error}", path.display())))?;
    out::note(&format!("logged out {}", login.subject));
    Ok(())
}

async fn revoke(
    login: &Login,
    access: &AccessFile,
    ca: Option<&Path>,
    attempts: u32,
) -> Result<(), Failure> {
    if login.has_expired() {
        return Ok(());
    }
    let site = Site::new(&login.url, ca.or(login.ca.as_deref()))?;
    let bearer = format!("Bearer {}", access.token);
    site.post("v1/logout", ("authorization", &bearer), "", attempts).await.map(drop)
}

/// The HTTP port of a cluster.
struct Site {
    url: Url,
    tls: TlsConnector,
    /// Whether the requests finish a person's login.
    is_person: bool,
}

impl Site {
    fn new(address: &str, ca: Option<&Path>) -> Result<Self, Failure> {
        let url = parse_url(None, address).ok().filter(|url| url.scheme() == "https");
        let url = url.ok_or_else(|| {
            Failure::usage(format!("invalid address `{address}`"))
                .hint("use https://HOST[:PORT], such as https://dtask.example.com")
        })?;
        let tls = tls_connector_for(ca).map_err(|why| Failure::usage(format!("--ca: {why}")))?;
        Ok(Self { url, tls, is_person: false })
    }

    async fn call<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
        attempts: u32,
    ) -> Result<T, Failure> {
        let body = serde_json::to_string(request).expect("a request has only strings");
        let body = self.post(path, ("content-type", "application/json"), &body, attempts).await?;
        serde_json::from_slice(&body).map_err(|_| self.not_dtask())
    }

    async fn post(
        &self,
        path: &str,
        header: (&'static str, &str),
        body: &str,
        mut attempts: u32,
    ) -> Result<Vec<u8>, Failure> {
        let mut url = self.url.clone();
        url.set_path(path);
        loop {
            let sent = fetch(&self.tls, &url, &[header], Some(body.to_owned()), REQUEST_MAX).await;
            let (status, reply) = sent.map_err(|why| {
                Failure::new(code::UNREACHABLE, format!("cannot reach {}: {why}", self.url)).hint(
                    "use the address of the web UI; unless its certificate is from a public CA, \
                     pass --ca FILE with the CA of the proxy or, without a proxy, the output of \
                     `dtask cluster ca`",
                )
            })?;
            if (200..300).contains(&status) {
                return Ok(reply);
            }
            let (failure, is_temporary) = self.failure(status, &reply);
            attempts -= 1;
            if attempts == 0 || !is_temporary {
                return Err(failure);
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Explains an error response of a node or of a proxy, and says whether a retry can succeed.
    fn failure(&self, status: u16, body: &[u8]) -> (Failure, bool) {
        let returned = format!("{} returned the status {status}", self.url);
        match (problem(body), status) {
            (_, 404) | (None, 405) => (self.not_dtask(), false),
            (Some(error), _) if self.is_person && error.is(Reason::Forbidden) => {
                let hint = "to log in with another account, pass --other-account";
                (Failure::from(error).hint(hint), false)
            }
            (Some(error), _) => {
                let temporary = [Reason::QueueFull, Reason::NoLeader, Reason::OutcomeUnknown];
                let is_temporary = temporary.into_iter().any(|reason| error.is(reason));
                (error.into(), is_temporary)
            }
            (None, 429 | 502..=504) => {
                let hint = "try again; if that fails, check that the proxy can reach a node";
                (Failure::new(code::UNREACHABLE, returned).hint(hint), true)
            }
            (None, _) => {
                let hint = "the response is not from DTask; check the address and any proxy";
                (Failure::new(code::REFUSED, returned).hint(hint), false)
            }
        }
    }

    fn not_dtask(&self) -> Failure {
        Failure::new(code::REFUSED, format!("{} does not offer DTask's single sign-on", self.url))
            .hint("use the address of the web UI of a running cluster")
    }
}

/// Reads an error response of the HTTP API.
fn problem(body: &[u8]) -> Option<ApiError> {
    let mut problem: Value = serde_json::from_slice(body).ok()?;
    let errors =
        serde_json::from_value(problem.get_mut("errors").map(Value::take).unwrap_or_default());
    let text = |name: &str| Some(problem.get(name)?.as_str()?.to_owned());
    let (code, reason, detail) = (text("code")?, text("reason")?, text("detail")?);
    Some(ApiError(v1::Error {
        code,
        reason,
        detail,
        errors: errors.unwrap_or_default(),
        retry_after: None,
    }))
}
