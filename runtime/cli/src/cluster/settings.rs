//! `dtask cluster settings`.

use std::time::Duration;

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::quotas::format_size;
use dtask_core::spec::text::format_duration_ms;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer};
use crate::size::parse_size;
use crate::task::delivery::Delivery;
use crate::task::parse::duration_ms;
use crate::task::policies::{notify, retain};

/// The events of a URL that lists none.
const ALL_EVENTS: &str = "failure,recovered,late,missed,overlap,node,trouble";
/// How long a node may take for a preview.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(40);

/// The options of `dtask cluster settings`.
#[derive(Args, Debug)]
pub(crate) struct SettingsArgs {
    /// Default webhook for these comma-separated events: failure, recovered, late, missed, overlap,
    /// trouble, node (repeatable). A URL without events receives all of them. The URL can be
    /// secret:NAME. Replaces all previous URLs
    #[arg(long, value_name = "EVENTS=URL")]
    notify: Vec<String>,
    /// Send the default `late` event if a schedule's run has not started this long after it was due
    /// (initially 10m)
    #[arg(long, value_name = "DURATION")]
    late_after: Option<String>,
    /// Report that the tasks of a queue fail or wait, and the end of that, after it has lasted this
    /// long (initially 30s)
    #[arg(long, value_name = "DURATION")]
    trouble_after: Option<String>,
    /// Report a node fault, and its end, after it has lasted this long (initially 1m)
    #[arg(long, value_name = "DURATION")]
    node_fault_after: Option<String>,
    /// Public URL of the web UI, for the links in notifications
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    ui_url: Option<String>,
    /// Default retention for tasks without their own --retain: at least 1h, or `forever`. History
    /// from before there was a default is kept
    #[arg(long, value_name = "DURATION")]
    retain: Option<String>,
    /// With --retain: also delete expired history from before there was a default
    #[arg(long, requires = "retain")]
    retain_existing: bool,
    /// Let the default retention keep failed tasks and runs at least this long, or `forever`
    #[arg(long, value_name = "DURATION")]
    retain_failed: Option<String>,
    /// Retention of the audit log's records about tasks, including existing ones: at least 1h, or
    /// `forever`. Below 90d, it also applies to the wait records
    #[arg(long, value_name = "DURATION")]
    retain_audit: Option<String>,
    /// Count the history that these settings would delete now, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Reject new tasks while this many are unfinished (initially 10000000)
    #[arg(long, value_name = "N")]
    live_tasks_max: Option<u64>,
    /// Remember this many finished ids for deduplication (initially 1000000). A value below the
    /// current number takes effect after 1h
    #[arg(long, value_name = "N")]
    dedup_ids_max: Option<u64>,
    /// In these namespaces (comma-separated, or '*' for every id), check every submit like a
    /// resend, even if its id is generated. Replaces the previous list
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',')]
    strict_dedup: Vec<String>,
    /// Memory quota of a namespace, such as shop=4GiB, or shop=default to remove it (repeatable).
    /// Without a name, sets the quota of all other namespaces (initially 512MiB)
    #[arg(long, value_name = "[NAME=]SIZE")]
    namespace_quota: Vec<String>,
    /// Return these settings (comma-separated) to their initial values
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    reset: Vec<String>,
}

impl SettingsArgs {
    /// Applies the options, if there are any, and prints the settings.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let request = self.request()?;
        if self.dry_run {
            return preview(client, out, &request).await;
        }
        let settings = if request == v1::UpdateSettingsRequest::default() {
            fetch(client).await?
        } else {
            let update = client.call(ResendPolicy::SameId, async |mut to| {
                to.cluster.update_settings(request.clone()).await
            });
            update.await?
        };
        out.show(&settings, table)?;
        Delivery::of_settings(&settings).warn(client).await;
        Ok(())
    }

    fn request(&self) -> Result<v1::UpdateSettingsRequest, Failure> {
        if self.notify.iter().any(|text| text == "none") {
            return Err(Failure::usage("--notify: `none` applies only to tasks")
                .hint("remove the default notifications with --reset notify"));
        }
        // Either word would be stored as the name of a namespace, and so would cover nothing.
        let is_keyword = |name: &&String| matches!(name.as_str(), "none" | "default");
        if let Some(name) = self.strict_dedup.iter().find(is_keyword) {
            return Err(Failure::usage(format!("--strict-dedup: `{name}` is ambiguous")).hint(
                "use '*' to include ids without a namespace, or --reset strict_dedup to turn the \
                 check off",
            ));
        }
        let mut request = v1::UpdateSettingsRequest {
            notify: notify(&self.notify, ALL_EVENTS)?,
            late_after: duration_ms("late_after", self.late_after.as_ref())?,
            node_fault_after: duration_ms("node_fault_after", self.node_fault_after.as_ref())?,
            ui_url: self.ui_url.clone().unwrap_or_default(),
            retain: retain(self.retain.as_ref())?,
            retain_existing: self.retain_existing,
            trouble_after: duration_ms("trouble_after", self.trouble_after.as_ref())?,
            retain_failed: period("retain_failed", self.retain_failed.as_ref())?,
            retain_audit: period("retain_audit", self.retain_audit.as_ref())?,
            reset: self.reset.iter().map(|name| setting_name(name)).collect(),
            live_tasks_max: self.live_tasks_max,
            dedup_ids_max: self.dedup_ids_max,
            strict_dedup: self.strict_dedup.clone(),
            ..v1::UpdateSettingsRequest::default()
        };
        for text in &self.namespace_quota {
            let is_repeated = match text.split_once('=') {
                None if text == "default" => {
                    return Err(Failure::usage("--namespace-quota: `default` needs a namespace")
                        .hint(
                            "use --reset namespace_quota for the quota of all other namespaces, or \
                             --namespace-quota NAME=default for one namespace",
                        ));
                }
                None => request.namespace_quota.replace(size(text)?).is_some(),
                Some((name, "default")) => {
                    request.reset.push(format!("namespace_quotas.{name}"));
                    false
                }
                Some((name, quota)) => {
                    request.namespace_quotas.insert(name.to_owned(), size(quota)?).is_some()
                }
            };
            if is_repeated {
                let message = format!("--namespace-quota: {text:?} sets a quota a second time");
                return Err(Failure::usage(message).hint("give each quota once"));
            }
        }
        Ok(request)
    }
}

pub(super) async fn fetch(client: &Client) -> Result<v1::Settings, Failure> {
    let read = client.call(ResendPolicy::Read, async |mut to| {
        to.cluster.get_settings(v1::GetSettingsRequest {}).await
    });
    read.await
}

fn period(field: &'static str, text: Option<&String>) -> Result<Option<i64>, Failure> {
    match text {
        Some(word) if word == "forever" => retain(text),
        _ => Ok(duration_ms(field, text)?),
    }
}

async fn preview(
    client: &Client,
    out: &Printer,
    request: &v1::UpdateSettingsRequest,
) -> Result<(), Failure> {
    let counted = client.call_with_wait(PREVIEW_TIMEOUT, ResendPolicy::Read, async |mut to| {
        to.cluster.preview_retention(request.clone()).await
    });
    out.show(&counted.await?, |it| {
        let tasks = it.tasks.iter().map(|(status, count)| (format!("{status} task"), *count));
        let others = [("old run".into(), it.runs), ("audit record".into(), it.audit_entries)];
        let lines = tasks.chain(others).filter(|(_, count)| *count > 0);
        let lines: String =
            lines.map(|(noun, count)| format!("\n  {}", out::counted(count, &noun))).collect();
        let stopped = if it.stopped {
            "\ncounting stopped at its time limit, so there may be more"
        } else {
            ""
        };
        if request.retain.is_some_and(|ms| ms > 0) && !request.retain_existing {
            out::note("note: history from before there was a default needs --retain-existing");
        }
        if request.retain_audit.is_some_and(|ms| ms > 0) {
            out::note("note: older wait records, which `dtask why` reads, are also deleted");
        }
        match lines.is_empty() {
            true => format!("these settings would delete nothing now{stopped}"),
            false => format!("these settings would delete now:{lines}{stopped}"),
        }
    })
}

/// Accepts a setting's name with hyphens, as in its option. A namespace after a dot keeps its own.
fn setting_name(name: &str) -> String {
    let (setting, namespace) = name.split_at(name.find('.').unwrap_or(name.len()));
    setting.replace('-', "_") + namespace
}

fn size(text: &str) -> Result<u64, Failure> {
    parse_size(text).ok_or_else(|| {
        Failure::usage(format!("--namespace-quota: {text:?} is not a size"))
            .hint("use a whole number with the unit MiB, GiB or TiB, such as 512MiB or shop=4GiB")
    })
}

fn table(settings: &v1::Settings) -> String {
    let duration = |ms: i64| format_duration_ms(ms.unsigned_abs());
    let retain = match (settings.retain, settings.retain_starts_at) {
        (None, _) => "forever".to_owned(),
        (Some(ms), None) => format!("{}, for all history", duration(ms)),
        (Some(ms), Some(since)) => {
            let since = Timestamp::from_seconds(since / 1_000_000);
            format!("{}, for history that finished since {since}", duration(ms))
        }
    };
    let retain_failed = match settings.retain_failed {
        None => "as retain".to_owned(),
        Some(..0) => "forever".to_owned(),
        Some(ms) if settings.retain.is_some_and(|all| all <= ms) => duration(ms),
        Some(ms) => format!("{}, but retain is longer", duration(ms)),
    };
    let mut rows: Vec<_> = settings
        .notify
        .iter()
        .map(|(event, url)| (format!("notify {event}"), url.clone()))
        .collect();
    if rows.is_empty() {
        rows.push(("notify".to_owned(), "none".to_owned()));
    }
    let ui_url = if settings.ui_url.is_empty() { "none" } else { &settings.ui_url };
    let strict = if settings.strict_dedup.is_empty() {
        "none".to_owned()
    } else {
        settings.strict_dedup.join(",")
    };
    let others = [
        ("late_after", duration(settings.late_after)),
        ("node_fault_after", duration(settings.node_fault_after)),
        ("trouble_after", settings.trouble_after.map_or_else(|| "unavailable".into(), duration)),
        ("ui_url", ui_url.to_owned()),
        ("retain", retain),
        ("retain_failed", retain_failed),
        ("retain_audit", settings.retain_audit.map_or_else(|| "forever".into(), duration)),
        ("notifications_suppressed", settings.notifications_suppressed.to_string()),
        ("live_tasks_max", settings.live_tasks_max.to_string()),
        ("dedup_ids_max", settings.dedup_ids_max.to_string()),
        ("strict_dedup", strict),
        ("namespace_quota", format_size(settings.namespace_quota)),
    ];
    rows.extend(others.map(|(name, value)| (name.to_owned(), value)));
    let quotas = settings.namespace_quotas.iter();
    rows.extend(
        quotas.map(|(name, bytes)| (format!("namespace_quotas.{name}"), format_size(*bytes))),
    );
    out::key_values(rows.into_iter().map(|(name, value)| (name, Some(value))))
}
