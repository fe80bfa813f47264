//! The `dtask` command line: parses arguments and configuration, calls the cluster and prints the
//! results (docs/reference/cli.md).
//!
//! The CLI makes no scheduling decisions. It validates input before sending a request, with the
//! same checks that the nodes apply.

mod args;
mod bulk;
mod calendars;
mod clap_error;
mod client;
mod cluster;
mod complete;
pub mod config;
mod config_as_code;
mod cron;
mod durable;
mod failure;
mod files;
mod forecast;
#[doc(hidden)]
pub mod fuzzing;
mod global_options;
mod help;
mod import;
mod login;
mod overview;
mod process;
mod replay;
mod server_cache;
mod show;
mod signals;
mod size;
mod socket;
mod task;
mod usage;
mod why;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _};
use dtask_client::api::when::now;
use dtask_client::credentials::node::CredentialSource;
use dtask_client::{ClientConfig, this_thread};
use dtask_server::serve::config::DEFAULT_GRPC_PORT;

use args::{Command, CommandLine, ConfigCommand};
use client::Client;
use config::File;
use failure::{Failure, code};
use global_options::GlobalOptions;
use server_cache::ServerCache;
use show::out::Printer;

/// The binary that is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `dtask`, which has every command.
    Dtask,
    /// `dtask-scheduler`, which is equivalent to `dtask serve`.
    Scheduler,
    /// `dtask-worker`, which is equivalent to `dtask work`.
    Worker,
}

impl Program {
    /// The name of a binary that runs only one command, and that command.
    const fn alias(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Dtask => None,
            Self::Scheduler => Some(("dtask-scheduler", "serve")),
            Self::Worker => Some(("dtask-worker", "work")),
        }
    }
}

/// The clap definition of every command, without the defaults of a configuration file.
pub fn command() -> clap::Command {
    CommandLine::command()
}

/// Runs the program with the process's arguments. `--version` prints `version` after its name.
pub fn main(program: Program, version: String) -> ExitCode {
    if let Some(code) = dtask_worker::watchdog::intercept() {
        return code;
    }
    if !cfg!(debug_assertions) {
        dtask_server::host::invariants::report_instead_of_panicking();
    }
    let mut argv: Vec<OsString> = std::env::args_os().collect();
    if let Some((_, verb)) = program.alias() {
        argv.insert(argv.len().min(1), verb.into());
    }
    let mut result = run(program, &argv, version);
    if argv.get(1).is_some_and(|verb| verb == "flow") {
        result = result.map_err(durable::halt_attempt);
    }
    match result {
        Ok(()) => ExitCode::from(code::SUCCESS),
        Err(failure) => {
            if !failure.message.is_empty() {
                show::out::note(&failure.to_string());
            }
            ExitCode::from(failure.code)
        }
    }
}

fn run(program: Program, argv: &[OsString], version: String) -> Result<(), Failure> {
    if let [_, ask, line] = argv
        && ask == complete::COMPLETE_COMMAND
    {
        return show::out::text(&complete::names(&line.to_string_lossy()));
    }
    let file = config::read(argv, &CommandLine::command())?;
    let mut command =
        config::with_file_defaults(CommandLine::command().long_version(version), &file);
    let matches = match command.try_get_matches_from_mut(argv) {
        Ok(matches) => matches,
        Err(error) => return usage::explain(program, &error, &file, argv),
    };
    let line =
        CommandLine::from_arg_matches(&matches).map_err(|error| clap_error::failure(&error))?;
    let out = Printer::new(line.shared.output);
    let named = has_explicit_servers(&matches, &file);
    let mut options = line.shared;
    if options.namespace.as_deref() == Some("") && can_act_in_bulk(&matches) {
        return Err(Failure::usage("--namespace or DTASK_NAMESPACE is empty")
            .hint("name a namespace; to select none, omit the option and unset the variable"));
    }
    let flag = |name| matches.value_source(name) == Some(ValueSource::CommandLine);
    // `token refresh` needs the new CA, which the old access file lacks. Also, a key given as a
    // flag overrides an access file from the environment or the configuration.
    let refreshes =
        matches!(line.command, Command::Token(cluster::token::TokenCommand::Refresh { .. }));
    if refreshes || (flag("cluster_key") || flag("node_cert")) && !flag("access") {
        options.access = None;
    }
    let own = [&options.node_cert, &options.node_key, &options.node_ca].map(Option::as_deref);
    let credentials = CredentialSource::from_options(options.cluster_key.as_deref(), own)
        .map_err(Failure::usage)?;
    let socket = socket::selected_address(&options, named, &flag);
    let is_server = matches!(line.command, Command::Serve(_) | Command::Work(_) | Command::Dev(_));
    let skips_login = is_server || refreshes || matches!(line.command, Command::Login(_));
    if !skips_login && options.access.is_none() && credentials.is_none() {
        options.access =
            login::saved_access(ServerOption { addresses: &options.server, is_explicit: named });
    }
    let to = &ClusterTarget { options, has_explicit_servers: named, credentials, socket };
    if matches!(line.command, Command::Work(_) | Command::Dev(_)) {
        // SAFETY: nothing above starts a thread.
        unsafe { dtask_worker::watchdog::fork_if_pid_1() }
            .map_err(process::serve::startup_failure)?;
    }
    if !is_server {
        process::log::start_for_invariants()?;
    }
    let result = match line.command {
        Command::Serve(args) => args.run(to.credentials.clone()),
        Command::Work(args) => {
            args.check_user(socket::find_admin_access(&to.options, &file))?;
            let (servers, config) = to.servers()?;
            args.run(&servers, config, to.options.access.clone())
        }
        Command::Dev(args) => args.run(),
        Command::Config(ConfigCommand::Print) => {
            let settings = config::settings(&command, &file, &matches);
            out.show(&settings, |settings| config_table(settings))
        }
        Command::Completions { shell } => show::out::raw(complete::script(shell).as_bytes()),
        Command::Man { directory } => help::man::write(&directory),
        Command::Calendar(calendar) => calendar.run(to, &out),
        Command::Cron(cron) => cron.run(to, &out),
        Command::Run(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Submit(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Task(task) => with_client(to, async |client| task.run(client, &out).await),
        Command::Flow(flow) => block_on(flow.run())?,
        Command::Apply(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Export(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Import(import) => import.run(),
        Command::Replay(args) => args.run(&out),
        Command::Forecast(args) if args.needs_cluster() => {
            with_client(to, async |client| args.run(Some(client), &out).await)
        }
        Command::Forecast(args) => block_on(args.run(None, &out))?,
        Command::Executions(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Troubles(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Why(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Fires(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Runs(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Errors(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Audit(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Stats(args) => with_client(to, async |client| args.run(client, &out).await),
        Command::Queue(queue) => with_client(to, async |client| queue.run(client, &out).await),
        Command::Worker(worker) => with_client(to, async |client| worker.run(client, &out).await),
        Command::Token(token) => with_client(to, async |client| token.run(client, &out).await),
        Command::Login(args) => block_on(args.run(&to.options, &out))?,
        Command::Cluster(cluster::ClusterCommand::Key { file }) => cluster::create_key(&file),
        Command::Cluster(cluster) => {
            with_client(to, async |client| cluster.run(client, &out).await)
        }
        // A local benchmark starts its own cluster, so the configured credentials do not apply.
        Command::Bench(args) if args.is_local() => {
            let open = GlobalOptions { access: None, ..to.options.clone() };
            with_client(
                &ClusterTarget {
                    options: open,
                    has_explicit_servers: false,
                    credentials: None,
                    socket: Ok(None),
                },
                async |client| args.run(&[], client.config(), &out).await,
            )
        }
        Command::Bench(args) => {
            with_client(to, async |client| args.run(&to.servers()?.0, client.config(), &out).await)
        }
    };
    result.and_then(|()| out.finish())
}

/// Whether a command can change many tasks at once. An empty namespace is probably an unset shell
/// variable, with which such a command would reach the tasks of other teams.
fn can_act_in_bulk(matches: &ArgMatches) -> bool {
    match matches.subcommand() {
        Some(("task", task)) => matches!(
            task.subcommand_name(),
            Some("cancel" | "delete" | "erase" | "retry" | "pause" | "resume")
        ),
        Some(("queue", queue)) => queue.subcommand_name() == Some("purge"),
        Some(("apply", apply)) => apply.get_flag("prune"),
        Some(_) | None => false,
    }
}

/// Whether the user set `--server`. clap reports a value from the configuration file as a default.
fn has_explicit_servers(matches: &ArgMatches, file: &File) -> bool {
    matches.value_source("server") != Some(ValueSource::DefaultValue)
        || file.values.contains_key(&(String::new(), "server".to_owned()))
}

/// The cluster that a command connects to, and the credentials for it.
struct ClusterTarget {
    options: GlobalOptions,
    /// Whether the user set `--server`.
    has_explicit_servers: bool,
    credentials: Option<CredentialSource>,
    /// The admin socket's address, if it was selected. A conflict fails only commands that connect.
    socket: Result<Option<String>, Failure>,
}

impl ClusterTarget {
    /// Like `addresses`, but refuses the admin socket. For commands that must follow the leader.
    fn servers(&self) -> Result<(Vec<String>, ClientConfig), Failure> {
        if self.socket.clone()?.is_some() {
            let why = "--socket: this command must connect to every node, not only the local one";
            return Err(Failure::usage(why).hint("pass --access FILE or --server instead"));
        }
        self.addresses()
    }

    /// Returns the addresses of the nodes, and the credentials and namespace for them.
    fn addresses(&self) -> Result<(Vec<String>, ClientConfig), Failure> {
        let GlobalOptions { server, access, namespace, .. } = &self.options;
        let config =
            ClientConfig::default().with_namespace(namespace.as_deref().unwrap_or_default())?;
        if let Some(socket) = self.socket.clone()? {
            return Ok((vec![socket], config));
        }
        let (servers, config) = add_credentials(
            config,
            ServerOption { addresses: server, is_explicit: self.has_explicit_servers },
            access.as_deref(),
            self.credentials.as_ref(),
        )?;
        check_servers(&servers)?;
        Ok((servers, config))
    }
}

/// The value of `--server`.
#[derive(Clone, Copy, Default)]
struct ServerOption<'a> {
    addresses: &'a [String],
    /// Whether the user set the option. Otherwise `addresses` is its default.
    is_explicit: bool,
}

/// Adds the credentials to `config`. The access file's addresses apply unless `--server` is set.
fn add_credentials(
    mut config: ClientConfig,
    servers: ServerOption<'_>,
    access: Option<&Path>,
    proof: Option<&CredentialSource>,
) -> Result<(Vec<String>, ClientConfig), Failure> {
    let wrong = |option, why: String| Failure::usage(format!("{option}: {why}"));
    if let Some(path) = access {
        let access = login::read_access(path)?;
        let config = config.with_access(&access);
        let config =
            config.map_err(|why| wrong("--access", format!("{}: {why}", path.display())))?;
        let addresses =
            if servers.is_explicit { servers.addresses.to_vec() } else { access.servers };
        return Ok((addresses, config));
    }
    if let Some(proof) = proof {
        config = config.with_credentials_from(proof).map_err(|why| wrong(proof.option(), why))?;
    }
    Ok((servers.addresses.to_vec(), config))
}

fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    this_thread::run(work).map_err(|error| {
        Failure::new(code::REFUSED, format!("cannot start the async runtime: {error}"))
    })
}

/// Runs a client command on a single-threaded runtime.
fn with_client(
    to: &ClusterTarget,
    work: impl AsyncFnOnce(&Client) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let (servers, config) = to.addresses()?;
    let found = ServerCache::new(&servers);
    let client = Client::new(&found.reorder(&servers), config);
    let done = block_on(work(&client))?;
    found.remember(client.last_server());
    done
}

fn check_servers(servers: &[String]) -> Result<(), Failure> {
    servers
        .iter()
        .try_for_each(|server| process::serve::check_address("--server", server, DEFAULT_GRPC_PORT))
}

fn config_table(settings: &[config::Setting]) -> String {
    let rows = settings.iter().map(|setting| {
        let key = if setting.section.is_empty() {
            setting.key.clone()
        } else {
            format!("{}.{}", setting.section, setting.key)
        };
        [key, setting.values.join(","), setting.source.clone(), setting.env.clone()]
    });
    show::out::table(["KEY", "VALUE", "SOURCE", "ENVIRONMENT"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn empty_value_cannot_widen_a_delete() {
        for line in ["dtask apply -f a --prune --owner", "dtask task delete --recurring --queue"] {
            let with = |word| command().try_get_matches_from(line.split(' ').chain([word]));
            assert!(with("mail").is_ok() && with("").is_err(), "{line}");
        }
    }

    /// Every `dtask WORD` in a text, with the word after it; "another dtask process" is prose.
    fn named(text: &str) -> Vec<(&str, &str)> {
        let prose = |before: &str| {
            before.strip_suffix(' ').is_some_and(|message| message.ends_with(char::is_alphabetic))
        };
        text.match_indices("dtask ")
            // After a period it is the extension of a backup file.
            .filter(|(at, _)| !prose(&text[..*at]) && !text[..*at].ends_with('.'))
            .map(|(at, found)| {
                let line = text[at + found.len()..].split('`').next().unwrap_or_default();
                let mut argv = line.split(' ');
                let mut next = || {
                    let word = argv.next().unwrap_or_default();
                    let in_name = |(at, c): &(usize, char)| {
                        c.is_ascii_lowercase() || (*at > 0 && c.is_ascii_digit())
                    };
                    &word[..word.char_indices().take_while(in_name).count()]
                };
                (next(), next())
            })
            .filter(|(verb, _)| !verb.is_empty())
            .collect()
    }

    #[test]
    fn every_mentioned_command_exists() {
        let mut line = CommandLine::command();
        // Building adds the `help` subcommand.
        line.build();
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut folders = [
            "runtime/client",
            "runtime/worker",
            "runtime/server/src",
            "runtime/cli",
            "docs",
            "proto",
        ]
        .map(|it| root.join(it))
        .to_vec();
        let mut texts = vec![root.join("README.md"), root.join("ARCHITECTURE.md")];
        while let Some(folder) = folders.pop() {
            for path in std::fs::read_dir(folder).expect("it is there").flatten() {
                let path = path.path();
                if path.is_dir() { folders.push(path) } else { texts.push(path) }
            }
        }
        let mut seen = 0;
        for path in texts {
            let Ok(text) = std::fs::read_to_string(&path) else { continue };
            for (verb, noun) in named(&text) {
                let command = line.find_subcommand(verb);
                let command = command.unwrap_or_else(|| panic!("{path:?}: `dtask {verb}`"));
                let known = !command.has_subcommands() || command.find_subcommand(noun).is_some();
                assert!(known || noun.is_empty(), "{path:?}: `dtask {verb} {noun}`");
                seen += 1;
            }
        }
        assert!(seen > 50, "{seen} commands were found");
    }
}
