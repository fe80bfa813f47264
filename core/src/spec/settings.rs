//! Cluster-wide settings: default notifications, the web UI's URL, the default retention and the
//! limits. They exist from feature level 2.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::conditions::{KEEP_FOREVER, NotifyEvent};
use super::conditions_draft::{check_notify_url, check_retain};
use super::defaults;
use super::error::{FieldError, excerpt};
use super::quotas::{Quotas, QuotasDraft, QuotasUpdate};
use super::text::{check_duration, format_duration_ms};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;

/// The key of [`NotifyTargets::node`] in the API's `notify` map.
pub const NODE_EVENT: &str = "node";
/// The key of [`NotifyTargets::trouble`] in that map.
pub const TROUBLE_EVENT: &str = "trouble";
/// Long enough for workers to reconnect to a new leader.
const TROUBLE_AFTER_MS: u64 = 30_000;

/// The URLs of the default notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NotifyTargets {
    /// URLs for the events of tasks, ascending by event.
    pub tasks: Vec<(NotifyEvent, Box<str>)>,
    /// The URL that is notified when a node fault starts or ends.
    pub node: Option<Box<str>>,
    /// The URL that is notified when a trouble of a queue starts or ends. Level 3.
    pub trouble: Option<Box<str>>,
}

/// The settings of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    pub notify: NotifyTargets,
    /// How long after its fire time a run is late, for the default `late` notification.
    pub late_after_ms: u64,
    /// How long a node fault, or its end, must last before it is reported.
    pub node_fault_after_ms: u64,
    /// The web UI's public URL without a trailing slash, or empty.
    pub ui_url: Box<str>,
    /// The retention of tasks that set none, or [`KEEP_FOREVER`].
    pub retain_ms: u64,
    pub quotas: Quotas,
    /// How long a trouble, or its end, must last before it is notified. Level 3.
    pub trouble_after_ms: u64,
    /// The default retention keeps failures at least this long, or [`KEEP_FOREVER`]. Level 3.
    pub retain_failed_ms: Option<u64>,
    /// The retention of audit and wait entries, or [`KEEP_FOREVER`]. Level 3.
    pub retain_audit_ms: u64,
}

/// An update of [`ClusterSettings`]. A field that is `None` keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsUpdate {
    /// Replaces all notification URLs.
    pub notify: Option<NotifyTargets>,
    pub late_after_ms: Option<u64>,
    pub node_fault_after_ms: Option<u64>,
    pub ui_url: Option<Box<str>>,
    pub retain_ms: Option<u64>,
    /// Also applies `retain_ms` to history from before there was a default retention.
    pub retain_existing: bool,
    pub quotas: QuotasUpdate,
    pub trouble_after_ms: Option<u64>,
    /// `Some(None)` removes the setting.
    pub retain_failed_ms: Option<Option<u64>>,
    pub retain_audit_ms: Option<u64>,
}

/// An unvalidated [`SettingsUpdate`], as a client sent it.
#[derive(Clone, Debug, Default)]
pub struct SettingsDraft<'a> {
    /// Event names with their URLs. An empty list changes nothing.
    pub notify: Vec<(&'a str, &'a str)>,
    /// At least 1 second.
    pub late_after_ms: Option<i64>,
    /// At least 1 second.
    pub node_fault_after_ms: Option<i64>,
    /// An empty URL changes nothing.
    pub ui_url: &'a str,
    /// The default for a task's `retain`.
    pub retain_ms: Option<i64>,
    /// Valid only together with `retain_ms`.
    pub retain_existing: bool,
    pub quotas: QuotasDraft<'a>,
    /// At least 1 second.
    pub trouble_after_ms: Option<i64>,
    /// Valid like `retain_ms`.
    pub retain_failed_ms: Option<i64>,
    /// Valid like `retain_ms`.
    pub retain_audit_ms: Option<i64>,
    /// Names of the settings to return to their defaults.
    pub reset: &'a [String],
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            notify: NotifyTargets::default(),
            late_after_ms: defaults::LATE_AFTER_MS,
            // Longer than a restart, so that a rolling upgrade pages nobody.
            node_fault_after_ms: 60_000,
            ui_url: Box::default(),
            retain_ms: KEEP_FOREVER,
            quotas: Quotas::INITIAL,
            trouble_after_ms: TROUBLE_AFTER_MS,
            retain_failed_ms: None,
            retain_audit_ms: KEEP_FOREVER,
        }
    }
}

impl NotifyTargets {
    pub fn url(&self, event: NotifyEvent) -> Option<&str> {
        self.tasks.iter().find(|(own, _)| *own == event).map(|(_, url)| &**url)
    }

    pub fn named(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let tasks = self.tasks.iter().map(|(event, url)| (event.name(), &**url));
        let others = [(NODE_EVENT, &self.node), (TROUBLE_EVENT, &self.trouble)];
        tasks.chain(others.into_iter().filter_map(|(event, url)| Some((event, url.as_deref()?))))
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&self.tasks, |out, (event, url)| {
            out.put_u8(*event as u8);
            out.put_text(url);
        });
        out.put_option(self.node.as_deref(), Vec::put_text);
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let tasks = from.list(NotifyEvent::ALL.len(), |from| {
            Ok((from.one_of("an event", &NotifyEvent::ALL)?, read_url(from)?))
        })?;
        Ok(Self { tasks, node: from.option(read_url)?, trouble: None })
    }
}

fn read_url(from: &mut Cursor<'_>) -> Result<Box<str>, DecodeError> {
    let url = Some(from.text()?).filter(|url| url.len() <= limits::URL_BYTES_MAX);
    url.map(Box::from).ok_or(DecodeError::Range("a URL"))
}

impl ClusterSettings {
    /// Applies an update. `quotas` is the result of its limits, from [`Quotas::updated`].
    pub fn update(&mut self, update: &SettingsUpdate, quotas: Quotas) {
        self.quotas = quotas;
        if let Some(notify) = &update.notify {
            self.notify.clone_from(notify);
        }
        if let Some(url) = &update.ui_url {
            self.ui_url.clone_from(url);
        }
        self.late_after_ms = update.late_after_ms.unwrap_or(self.late_after_ms);
        self.node_fault_after_ms = update.node_fault_after_ms.unwrap_or(self.node_fault_after_ms);
        self.retain_ms = update.retain_ms.unwrap_or(self.retain_ms);
        self.trouble_after_ms = update.trouble_after_ms.unwrap_or(self.trouble_after_ms);
        self.retain_failed_ms = update.retain_failed_ms.unwrap_or(self.retain_failed_ms);
        self.retain_audit_ms = update.retain_audit_ms.unwrap_or(self.retain_audit_ms);
    }

    /// Appends the settings of level 3 to the end of a row, unless they have their initial values.
    pub(crate) fn put_level_3(&self, out: &mut Vec<u8>) {
        let url = self.notify.trouble.as_deref();
        let values = (url, self.trouble_after_ms, self.retain_failed_ms, self.retain_audit_ms);
        if values != (None, TROUBLE_AFTER_MS, None, KEEP_FOREVER) {
            out.put_option(url, Vec::put_text);
            out.put_u64(self.trouble_after_ms);
            out.put_option(self.retain_failed_ms, Vec::put_u64);
            out.put_u64(self.retain_audit_ms);
        }
    }

    pub(crate) fn read_level_3(&mut self, from: &mut Cursor<'_>) -> Result<(), DecodeError> {
        self.notify.trouble = from.option(read_url)?;
        self.trouble_after_ms = from.u64()?;
        self.retain_failed_ms = from.option(Cursor::u64)?;
        self.retain_audit_ms = from.u64()?;
        Ok(())
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.notify.put(out);
        out.put_u64(self.late_after_ms);
        out.put_u64(self.node_fault_after_ms);
        out.put_text(&self.ui_url);
        out.put_u64(self.retain_ms);
        self.quotas.put(out);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            notify: NotifyTargets::read(from)?,
            late_after_ms: from.u64()?,
            node_fault_after_ms: from.u64()?,
            ui_url: read_url(from)?,
            retain_ms: from.u64()?,
            quotas: Quotas::read(from)?,
            ..Self::default()
        })
    }
}

impl SettingsUpdate {
    pub fn needs_level_3(&self) -> bool {
        self.trouble_url().is_some()
            || self.retain_failed_ms.is_some()
            || self.trouble_after_ms.or(self.retain_audit_ms).is_some()
    }

    fn trouble_url(&self) -> Option<&str> {
        self.notify.as_ref()?.trouble.as_deref()
    }

    /// The total length of the update's URLs and namespaces.
    pub fn bytes(&self) -> usize {
        let urls = self.notify.iter().flat_map(NotifyTargets::named).map(|(_, url)| url.len());
        urls.sum::<usize>() + self.ui_url.as_deref().map_or(0, str::len) + self.quotas.bytes()
    }

    /// The detail of the update's audit entry. It omits notification URLs, which are often secret.
    /// The text is replicated state, so its wording is frozen.
    pub(crate) fn audit_detail(&self) -> String {
        let notify = self.notify.as_ref().map(|targets| {
            let events: Vec<_> = targets.named().map(|(event, _)| event).collect();
            format!("notify={}", events.join(","))
        });
        let span = |name, ms: Option<u64>| Some(format!("{name}={}", format_duration_ms(ms?)));
        let period = |name, ms: Option<u64>| match ms {
            Some(KEEP_FOREVER) => Some(format!("{name}=forever")),
            other => span(name, other),
        };
        let parts = [
            notify,
            span("late_after", self.late_after_ms),
            span("node_fault_after", self.node_fault_after_ms),
            self.ui_url.as_ref().map(|url| format!("ui_url={url}")),
            period("retain", self.retain_ms),
            self.retain_existing.then(|| "retain_existing".into()),
            span("trouble_after", self.trouble_after_ms),
            self.retain_failed_ms
                .map(|ms| period("retain_failed", ms).unwrap_or_else(|| "retain_failed=".into())),
            period("retain_audit", self.retain_audit_ms),
        ];
        parts.into_iter().flatten().chain(self.quotas.audit_parts()).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_option(self.notify.as_ref(), |out, targets| targets.put(out));
        out.put_option(self.late_after_ms, Vec::put_u64);
        out.put_option(self.node_fault_after_ms, Vec::put_u64);
        out.put_option(self.ui_url.as_deref(), Vec::put_text);
        out.put_option(self.retain_ms, Vec::put_u64);
        out.put_flag(self.retain_existing);
        self.quotas.put(out);
        if self.needs_level_3() {
            out.put_option(self.trouble_url(), Vec::put_text);
            out.put_option(self.trouble_after_ms, Vec::put_u64);
            out.put_option(self.retain_failed_ms, |out, ms| out.put_option(ms, Vec::put_u64));
            out.put_option(self.retain_audit_ms, Vec::put_u64);
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let mut update = Self {
            notify: from.option(NotifyTargets::read)?,
            late_after_ms: from.option(Cursor::u64)?,
            node_fault_after_ms: from.option(Cursor::u64)?,
            ui_url: from.option(read_url)?,
            retain_ms: from.option(Cursor::u64)?,
            retain_existing: from.flag()?,
            quotas: QuotasUpdate::read(from)?,
            ..Self::default()
        };
        let Some(url) = from.trailing(|from| from.option(read_url))? else { return Ok(update) };
        match &mut update.notify {
            Some(targets) => targets.trouble = url,
            None if url.is_some() => return Err(DecodeError::Range("a URL")),
            None => {}
        }
        update.trouble_after_ms = from.option(Cursor::u64)?;
        update.retain_failed_ms = from.option(|from| from.option(Cursor::u64))?;
        update.retain_audit_ms = from.option(Cursor::u64)?;
        if update.needs_level_3() { Ok(update) } else { Err(DecodeError::Trailing) }
    }
}

impl SettingsDraft<'_> {
    pub fn check(&self) -> Result<SettingsUpdate, FieldError> {
        let span =
            |field, ms: Option<i64>| ms.map(|_| check_duration(field, ms, 0, 1_000)).transpose();
        let period = |field: &str, ms: Option<i64>| {
            let checked = ms.map(check_retain).transpose();
            checked.map_err(|error| FieldError { field: field.into(), ..error })
        };
        let mut update = SettingsUpdate {
            notify: (!self.notify.is_empty()).then(|| self.targets()).transpose()?,
            late_after_ms: span("late_after", self.late_after_ms)?,
            node_fault_after_ms: span("node_fault_after", self.node_fault_after_ms)?,
            ui_url: (!self.ui_url.is_empty()).then(|| check_ui_url(self.ui_url)).transpose()?,
            retain_ms: period("retain", self.retain_ms)?,
            retain_existing: self.retain_existing,
            quotas: self.quotas.check()?,
            trouble_after_ms: span("trouble_after", self.trouble_after_ms)?,
            retain_failed_ms: period("retain_failed", self.retain_failed_ms)?.map(Some),
            retain_audit_ms: period("retain_audit", self.retain_audit_ms)?,
        };
        if update.retain_existing && update.retain_ms.is_none_or(|ms| ms == KEEP_FOREVER) {
            let hint = "set retain to a duration in the same request";
            return Err(FieldError::invalid("retain_existing", "requires retain", hint));
        }
        for name in self.reset {
            reset(&mut update, name)?;
        }
        if update == SettingsUpdate::default() {
            let hint = "set or reset at least one setting";
            return Err(FieldError::invalid("settings", "the update is empty", hint));
        }
        Ok(update)
    }

    fn targets(&self) -> Result<NotifyTargets, FieldError> {
        let mut targets = NotifyTargets::default();
        for &(name, url) in &self.notify {
            match NotifyEvent::ALL.into_iter().find(|event| event.name() == name) {
                Some(event) => targets.tasks.push((event, url.into())),
                None if name == NODE_EVENT => targets.node = Some(url.into()),
                None if name == TROUBLE_EVENT => targets.trouble = Some(url.into()),
                None => {
                    let detail = format!("unknown event {:?}", excerpt(name));
                    let hint = "use failure, recovered, late, missed, overlap, trouble or node";
                    return Err(FieldError::invalid("notify", detail, hint));
                }
            }
            check_notify_url(name, url)?;
        }
        targets.tasks.sort_unstable();
        Ok(targets)
    }
}

fn reset(update: &mut SettingsUpdate, name: &str) -> Result<(), FieldError> {
    let default = ClusterSettings::default();
    let was_set = match name {
        "notify" => update.notify.replace(default.notify).is_some(),
        "late_after" => update.late_after_ms.replace(default.late_after_ms).is_some(),
        "node_fault_after" => {
            update.node_fault_after_ms.replace(default.node_fault_after_ms).is_some()
        }
        "ui_url" => update.ui_url.replace(default.ui_url).is_some(),
        "retain" => update.retain_ms.replace(default.retain_ms).is_some(),
        "trouble_after" => update.trouble_after_ms.replace(default.trouble_after_ms).is_some(),
        "retain_failed" => update.retain_failed_ms.replace(None).is_some(),
        "retain_audit" => update.retain_audit_ms.replace(default.retain_audit_ms).is_some(),
        _ => update.quotas.reset(name)?.ok_or_else(|| {
            let hint = "use notify, late_after, trouble_after, node_fault_after, ui_url, retain, \
                        retain_failed, retain_audit, live_tasks_max, \
                        dedup_ids_max, strict_dedup, namespace_quota, namespace_quotas or \
                        namespace_quotas.NAME";
            FieldError::invalid("reset", format!("unknown setting {:?}", excerpt(name)), hint)
        })?,
    };
    if was_set {
        let hint = "either set it or reset it, once";
        return Err(FieldError::invalid(name, "is given more than once", hint));
    }
    Ok(())
}

fn check_ui_url(url: &str) -> Result<Box<str>, FieldError> {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
    let has_host = rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with(['/', ':']));
    if has_host && url.len() <= limits::URL_BYTES_MAX && url.bytes().all(is_plain) {
        return Ok(url.trim_end_matches('/').into());
    }
    let hint = "use an http:// or https:// URL without credentials, query or fragment, such as \
                https://dtask.example.com";
    Err(FieldError::invalid("ui_url", "is not a valid base URL", hint))
}
