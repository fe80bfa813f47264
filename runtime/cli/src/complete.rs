//! Shell completion: the scripts, and the hidden `dtask __complete LINE`, which they call to get
//! task ids and other names from the cluster. It replies quickly or prints nothing.
//!
//! Commands and options are in the script itself. clap_complete's dynamic mode is not used, because
//! its script works with only one version of the program, and users keep scripts in files.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Arg, CommandFactory as _};
use clap_complete::Shell;
use dtask_client::credentials::node::CredentialSource;
use dtask_client::{ClientConfig, Services};
use dtask_core::client::ResendPolicy;
use dtask_core::spec::text::shell_operand;
use dtask_proto::v1;
use tokio::time::timeout;

use super::args::CommandLine;
use super::client::Client;
use super::failure::Failure;
use super::server_cache::ServerCache;
use super::{ServerOption, add_credentials, has_explicit_servers};
use crate::config;

/// The command that the scripts call. It is not in [`CommandLine`], or they would offer it.
pub(super) const COMPLETE_COMMAND: &str = "__complete";

/// Together with process startup, this stays below the 300 ms that users would notice.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
/// The most tasks to fetch.
const MAX_NAMES: u32 = 200;
/// Marks the end of the word being completed. It cannot be typed.
const CURSOR: char = '\u{1}';

/// Bash keeps the part of a word before its last colon, so that part is stripped from the results.
const BASH: &str = r#"_dtask_known() {
    local line="${COMP_LINE:0:COMP_POINT}" known kept
    known=$("$1" __complete "${line#*"$1"}" 2>/dev/null)
    [[ -n $known ]] || return 1
    COMPREPLY=($known)
    kept="${line##*[[:space:]=]}"
    if [[ $kept == *:* && $COMP_WORDBREAKS == *:* ]]; then
        COMPREPLY=("${COMPREPLY[@]#"${kept%:*}:"}")
    fi
}

"#;

const ZSH: &str = r#"_dtask_known() {
    local -a known
    known=(${(f)"$($words[1] __complete "${(j: :)words[2,CURRENT-1]} $PREFIX" 2>/dev/null)"})
    (( $#known )) || return 1
    [[ $PREFIX == --*=* ]] && compset -P '*='
    compadd -a known
}

"#;

/// Fish completes an option's value only from the rules for that option.
const FISH: &str = r#"
function __dtask_known
    set -l line (commandline -cp | string replace --regex '^\s*\S+' '')
    set -g __dtask_names (dtask __complete "$line" 2>/dev/null)
    test -n "$__dtask_names"
end
complete -c dtask -n __dtask_known -f -a '$__dtask_names'
complete -c dtask -n __dtask_known -x -l queue -a '$__dtask_names'
complete -c dtask -n __dtask_known -x -l worker -a '$__dtask_names'
complete -c dtask -n __dtask_known -x -l calendar -a '$__dtask_names'
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    Task,
    Queue,
    Worker,
    Calendar,
}

#[derive(Debug)]
struct CompletionQuery {
    kind: NameKind,
    /// The part of the word that is already typed.
    prefix: String,
    servers: Vec<String>,
    config: ClientConfig,
}

pub(super) fn script(shell: Shell) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::command(), "dtask", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    // Names from the cluster take precedence over the script's static completions.
    let ask_first = |ask: &str| {
        let begin = "_dtask() {\n";
        script.replacen(begin, &format!("{ask}{begin}    _dtask_known \"$@\" && return\n"), 1)
    };
    match shell {
        Shell::Bash => ask_first(BASH),
        Shell::Zsh => ask_first(ZSH),
        Shell::Fish => script + FISH,
        _ => script,
    }
}

/// Returns the cluster's completions for the last word of `line`, one per line.
pub(super) fn names(line: &str) -> String {
    let begun = Instant::now();
    let Some(question) = parse_query(line) else { return String::new() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return String::new() };
    let servers = ServerCache::new(&question.servers).reorder(&question.servers);
    let client = Client::new(&servers, question.config.clone());
    let left = REPLY_TIMEOUT.saturating_sub(begun.elapsed());
    let known = runtime.block_on(async { timeout(left, fetch_names(&client, &question)).await });
    // Do not wait for a pending DNS lookup.
    runtime.shutdown_background();
    let mut names = known.ok().and_then(Result::ok).unwrap_or_default();
    // Drop names that the shell would split or interpret, or that look like an option.
    names.retain(|name| name.starts_with(&question.prefix) && shell_operand(name) == *name);
    Vec::from_iter(names).join("\n")
}

/// Works out what the last word of `line` names, and which cluster to query.
fn parse_query(line: &str) -> Option<CompletionQuery> {
    let line = format!("dtask {line}{CURSOR}");
    let words: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
    let file = config::read(&words, &CommandLine::command()).ok()?;
    let mut root = config::with_file_defaults(CommandLine::command(), &file).ignore_errors(true);
    let all = root.try_get_matches_from_mut(words).ok()?;
    let noun = all.subcommand_name()?;
    let (mut command, mut matches) = (&root, &all);
    while let Some((name, inner)) = matches.subcommand() {
        (command, matches) = (command.find_subcommand(name)?, inner);
    }
    let (arg, prefix) = command.get_arguments().find_map(|arg| {
        let mut values = matches.try_get_raw(arg.get_id().as_str()).ok()??;
        let begun = values.find_map(|value| value.to_str()?.strip_suffix(CURSOR))?;
        Some((arg, begun.to_owned()))
    })?;
    let servers: Vec<String> = matches.try_get_many::<String>("server").ok()??.cloned().collect();
    let path = |name| matches.try_get_one::<PathBuf>(name).ok().flatten().map(PathBuf::as_path);
    let namespace = matches.try_get_one::<String>("namespace").ok()?.map_or("", |it| it);
    let config = ClientConfig::default().with_namespace(namespace).ok()?;
    let named =
        ServerOption { addresses: &servers, is_explicit: has_explicit_servers(matches, &file) };
    // With --socket, offer nothing rather than the names of a different cluster.
    if path("socket").is_some() {
        return None;
    }
    let proof = CredentialSource::from_options(
        path("cluster_key"),
        ["node_cert", "node_key", "node_ca"].map(path),
    );
    let proof = proof.ok()?;
    let saved = crate::login::saved_access(named).filter(|_| proof.is_none());
    let access = path("access").or(saved.as_deref());
    let (servers, config) = add_credentials(config, named, access, proof.as_ref()).ok()?;
    Some(CompletionQuery { kind: kind(noun, arg)?, prefix, servers, config })
}

/// Infers the kind of an argument from its long name or value name.
fn kind(noun: &str, arg: &Arg) -> Option<NameKind> {
    let value = arg.get_value_names().and_then(|names| names.first()).map(|name| name.as_str());
    match (arg.get_long(), value, noun) {
        (None, Some("ID"), _) => Some(NameKind::Task),
        (Some("queue"), _, _) | (None, Some("NAME"), "queue") => Some(NameKind::Queue),
        (Some("worker"), _, _) | (None, Some("NAME"), "worker") => Some(NameKind::Worker),
        (Some("calendar"), _, _) | (None, Some("NAME"), "calendar") => Some(NameKind::Calendar),
        _ => None,
    }
}

async fn fetch_names(
    client: &Client,
    question: &CompletionQuery,
) -> Result<BTreeSet<String>, Failure> {
    // For queue names, fetch the latest tasks regardless of their ids.
    let prefix = match question.kind {
        NameKind::Task => question.prefix.clone(),
        NameKind::Queue | NameKind::Worker | NameKind::Calendar => String::new(),
    };
    let (page_size, stale, view) = (Some(MAX_NAMES), true, v1::View::Brief.into());
    let latest = v1::ListTasksRequest { page_size, stale, prefix, view, ..Default::default() };
    let tasks = async || {
        let list = async |mut to: Services| to.tasks.list_tasks(latest.clone()).await;
        Ok::<_, Failure>(client.call(ResendPolicy::Read, list).await?.tasks.into_iter())
    };
    Ok(match question.kind {
        NameKind::Task => tasks().await?.map(|task| task.id).collect(),
        NameKind::Queue => {
            let list = async |mut to: Services| {
                to.queues.list_queues(v1::ListQueuesRequest { stale }).await
            };
            // An idle queue is not listed, so its name is known only from its tasks.
            let (queues, tasks) = tokio::try_join!(client.call(ResendPolicy::Read, list), tasks())?;
            let waiting = queues.queues.into_iter().map(|queue| queue.name);
            waiting.chain(tasks.map(|task| task.queue)).collect()
        }
        NameKind::Worker => {
            let list =
                async |mut to: Services| to.workers.list_workers(v1::ListWorkersRequest {}).await;
            let workers = client.call(ResendPolicy::Read, list).await?.workers;
            workers.into_iter().map(|worker| worker.name).collect()
        }
        NameKind::Calendar => {
            let list = crate::calendars::list(client).await?;
            list.calendars.into_iter().map(|calendar| calendar.name).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_word_determines_the_query() {
        for (line, asked) in [
            ("task get re", Some((NameKind::Task, "re"))),
            ("task get ", Some((NameKind::Task, ""))),
            ("task cancel a b", Some((NameKind::Task, "b"))),
            ("task runs --page-size 3 a:b", Some((NameKind::Task, "a:b"))),
            ("task list --queue=ma", Some((NameKind::Queue, "ma"))),
            ("submit --queue ", Some((NameKind::Queue, ""))),
            ("queue pause m", Some((NameKind::Queue, "m"))),
            ("worker drain w", Some((NameKind::Worker, "w"))),
            ("executions --worker w", Some((NameKind::Worker, "w"))),
            ("calendar get b", Some((NameKind::Calendar, "b"))),
            ("submit --calendar b", Some((NameKind::Calendar, "b"))),
            ("task get a ", None),
            ("task get --st", None),
            ("task ge", None),
            ("submit --id ", None),
            ("run -- cat ", None),
            ("nothing of ours", None),
            ("", None),
        ] {
            let found = parse_query(line).map(|question| (question.kind, question.prefix));
            assert_eq!(found, asked.map(|(kind, prefix)| (kind, prefix.to_owned())), "{line:?}");
        }
        let asked = parse_query("--server b:1,c:2 task get ").expect("an id");
        assert_eq!(asked.servers, ["b:1", "c:2"]);
    }

    #[test]
    fn scripts_query_the_cluster_before_static_completion() {
        for shell in [Shell::Bash, Shell::Zsh] {
            let script = script(shell);
            let (_, advice) = script.split_once("\n_dtask() {\n").expect("clap's function");
            assert!(advice.starts_with("    _dtask_known \"$@\" && return\n"), "{shell}");
            assert!(script.contains("_dtask_known() {\n"), "{shell}");
        }
    }
}
