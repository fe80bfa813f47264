//! The cluster settings that limit the replicated state: unfinished tasks, remembered ids and the
//! memory of each namespace. They exist from feature level 2.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::StrictDedup;
use super::error::FieldError;
use super::qualify::check_namespace;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;

/// Namespaces that one update names, so that its audit entry stays at a few kilobytes.
const NAMESPACES_PER_UPDATE_MAX: usize = 100;

/// The configured limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quotas {
    /// The number of unfinished tasks at which the cluster refuses new ones.
    pub live_tasks_max: u64,
    /// The capacity of the dedup table, or `None` for the one that the cluster was created with.
    pub dedup_ids_max: Option<u64>,
    /// The quota in bytes of each namespace that has none of its own.
    pub namespace_quota: u64,
    /// The quotas in bytes of individual namespaces.
    pub namespace_quotas: BTreeMap<Box<str>, u64>,
    /// The namespaces whose ids stay reserved for the whole window, even beyond `dedup_ids_max`.
    pub strict_dedup: StrictDedup,
}

/// An update of [`Quotas`]. A field that is `None` keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotasUpdate {
    pub live_tasks_max: Option<u64>,
    pub dedup_ids_max: Option<u64>,
    pub namespace_quota: Option<u64>,
    /// Removes the quotas of all individual namespaces, before `namespaces` is applied.
    pub clears_namespaces: bool,
    /// Sets the quota of each named namespace, or removes it if the value is `None`.
    pub namespaces: Vec<(Box<str>, Option<u64>)>,
    pub strict_dedup: Option<StrictDedup>,
}

/// The values of an unvalidated [`QuotasUpdate`], as a client sent them.
#[derive(Clone, Debug, Default)]
pub struct QuotasDraft<'a> {
    pub live_tasks_max: Option<u64>,
    pub dedup_ids_max: Option<u64>,
    pub namespace_quota: Option<u64>,
    pub namespace_quotas: Vec<(&'a str, u64)>,
    /// An empty list keeps the current value.
    pub strict_dedup: Vec<&'a str>,
}

impl Default for Quotas {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl Quotas {
    /// The limits of a cluster that has never changed them.
    pub const INITIAL: Self = Self {
        live_tasks_max: limits::LIVE_TASKS_MAX,
        dedup_ids_max: None,
        namespace_quota: limits::NAMESPACE_QUOTA,
        namespace_quotas: BTreeMap::new(),
        strict_dedup: StrictDedup::NONE,
    };

    /// The quota of a namespace, in bytes.
    pub fn quota_of(&self, namespace: &str) -> u64 {
        self.namespace_quotas.get(namespace).copied().unwrap_or(self.namespace_quota)
    }

    /// The limits after an update, or `None` if too many namespaces would have their own quota.
    pub fn updated(&self, update: &QuotasUpdate) -> Option<Self> {
        let mut own = self.namespace_quotas.clone();
        if update.clears_namespaces {
            own.clear();
        }
        for (name, quota) in &update.namespaces {
            match quota {
                Some(bytes) => own.insert(name.clone(), *bytes),
                None => own.remove(name),
            };
        }
        (own.len() <= limits::NAMESPACE_QUOTAS_MAX).then(|| Self {
            live_tasks_max: update.live_tasks_max.unwrap_or(self.live_tasks_max),
            dedup_ids_max: update.dedup_ids_max.or(self.dedup_ids_max),
            namespace_quota: update.namespace_quota.unwrap_or(self.namespace_quota),
            namespace_quotas: own,
            strict_dedup: update.strict_dedup.as_ref().unwrap_or(&self.strict_dedup).clone(),
        })
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.live_tasks_max);
        out.put_option(self.dedup_ids_max, Vec::put_u64);
        out.put_u64(self.namespace_quota);
        put_namespace_quotas(out, &self.namespace_quotas);
        self.strict_dedup.put(out);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            live_tasks_max: read_live_tasks_max(from)?,
            dedup_ids_max: from.option(read_dedup_ids_max)?,
            namespace_quota: read_quota(from)?,
            namespace_quotas: read_namespace_quotas(from)?,
            strict_dedup: StrictDedup::read(from)?,
        })
    }
}

pub(crate) fn put_namespace_quotas(out: &mut Vec<u8>, quotas: &BTreeMap<Box<str>, u64>) {
    out.put_list(&Vec::from_iter(quotas), |out, (name, bytes)| {
        out.put_text(name);
        out.put_u64(**bytes);
    });
}

pub(crate) fn read_namespace_quotas(
    from: &mut Cursor<'_>,
) -> Result<BTreeMap<Box<str>, u64>, DecodeError> {
    let entry = |from: &mut Cursor<'_>| Ok((Box::from(from.text()?), read_quota(from)?));
    Ok(from.list(limits::NAMESPACE_QUOTAS_MAX, entry)?.into_iter().collect())
}

pub(crate) fn read_live_tasks_max(from: &mut Cursor<'_>) -> Result<u64, DecodeError> {
    read_up_to(from, limits::LIVE_TASKS_CEILING)
}

pub(crate) fn read_dedup_ids_max(from: &mut Cursor<'_>) -> Result<u64, DecodeError> {
    read_up_to(from, limits::DEDUP_IDS_CEILING)
}

fn read_quota(from: &mut Cursor<'_>) -> Result<u64, DecodeError> {
    read_up_to(from, *limits::NAMESPACE_QUOTA_RANGE.end())
}

fn read_up_to(from: &mut Cursor<'_>, max: u64) -> Result<u64, DecodeError> {
    Some(from.u64()?).filter(|value| *value <= max).ok_or(DecodeError::Range("a limit"))
}

impl QuotasUpdate {
    /// An upper bound on the encoded size of the lists of namespaces.
    pub(super) fn bytes(&self) -> usize {
        let quotas = self.namespaces.iter().map(|(name, _)| name.len() + 2 * size_of::<u64>());
        quotas.chain(self.strict_dedup.as_ref().map(StrictDedup::bytes)).sum()
    }

    /// The update's parts of an audit entry. They are replicated state, so their wording is frozen.
    pub(super) fn audit_parts(&self) -> impl Iterator<Item = String> {
        let number = |name, value: Option<u64>| Some(format!("{name}={}", value?));
        let fixed = [
            number("live_tasks_max", self.live_tasks_max),
            number("dedup_ids_max", self.dedup_ids_max),
            number("namespace_quota", self.namespace_quota),
            self.clears_namespaces.then(|| "namespace_quotas=none".into()),
            self.strict_dedup.as_ref().map(StrictDedup::audit_part),
        ];
        let own = self.namespaces.iter().map(|(name, quota)| match quota {
            Some(bytes) => format!("namespace_quotas.{name}={bytes}"),
            None => format!("namespace_quotas.{name}=default"),
        });
        fixed.into_iter().flatten().chain(own)
    }

    /// Returns a setting to its initial value. The result is whether the update already had the
    /// setting, or `None` if `name` is not a limit.
    pub(super) fn reset(&mut self, name: &str) -> Result<Option<bool>, FieldError> {
        Ok(Some(match name {
            "live_tasks_max" => self.live_tasks_max.replace(limits::LIVE_TASKS_MAX).is_some(),
            "dedup_ids_max" => self.dedup_ids_max.replace(limits::DEDUP_IDS_MAX as u64).is_some(),
            "namespace_quota" => self.namespace_quota.replace(limits::NAMESPACE_QUOTA).is_some(),
            "namespace_quotas" => core::mem::replace(&mut self.clears_namespaces, true),
            "strict_dedup" => self.strict_dedup.replace(StrictDedup::NONE).is_some(),
            _ => match name.strip_prefix("namespace_quotas.") {
                Some(namespace) => self.add_namespace(namespace, None)?,
                None => return Ok(None),
            },
        }))
    }

    /// Adds a namespace to the update, and returns whether the update already named it.
    fn add_namespace(&mut self, name: &str, quota: Option<u64>) -> Result<bool, FieldError> {
        check_namespace("namespace_quotas", name)?;
        if self.namespaces.len() == NAMESPACES_PER_UPDATE_MAX {
            let detail = format!("names more than {NAMESPACES_PER_UPDATE_MAX} namespaces");
            return Err(FieldError::invalid("namespace_quotas", detail, "send several updates"));
        }
        let is_repeated = self.namespaces.iter().any(|(known, _)| **known == *name);
        self.namespaces.push((name.into(), quota));
        Ok(is_repeated)
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_option(self.live_tasks_max, Vec::put_u64);
        out.put_option(self.dedup_ids_max, Vec::put_u64);
        out.put_option(self.namespace_quota, Vec::put_u64);
        out.put_flag(self.clears_namespaces);
        out.put_list(&self.namespaces, |out, (name, quota)| {
            out.put_text(name);
            out.put_option(*quota, Vec::put_u64);
        });
        out.put_option(self.strict_dedup.as_ref(), |out, names| names.put(out));
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            live_tasks_max: from.option(read_live_tasks_max)?,
            dedup_ids_max: from.option(read_dedup_ids_max)?,
            namespace_quota: from.option(read_quota)?,
            clears_namespaces: from.flag()?,
            namespaces: from.list(NAMESPACES_PER_UPDATE_MAX, |from| {
                let name = Some(from.text()?).filter(|it| it.len() <= limits::NAMESPACE_CHARS_MAX);
                let name = name.ok_or(DecodeError::Range("a namespace"))?;
                Ok((name.into(), from.option(read_quota)?))
            })?,
            strict_dedup: from.option(StrictDedup::read)?,
        })
    }
}

impl QuotasDraft<'_> {
    pub(super) fn check(&self) -> Result<QuotasUpdate, FieldError> {
        let count = |field, value: Option<u64>, max| {
            value.map(|value| check_range(field, value, &(1..=max), |n| format!("{n}"))).transpose()
        };
        let quota = |field: &str, bytes| {
            check_range(field, bytes, &limits::NAMESPACE_QUOTA_RANGE, format_size)
        };
        let mut update = QuotasUpdate {
            live_tasks_max: count(
                "live_tasks_max",
                self.live_tasks_max,
                limits::LIVE_TASKS_CEILING,
            )?,
            dedup_ids_max: count("dedup_ids_max", self.dedup_ids_max, limits::DEDUP_IDS_CEILING)?,
            namespace_quota: self
                .namespace_quota
                .map(|it| quota("namespace_quota", it))
                .transpose()?,
            strict_dedup: (!self.strict_dedup.is_empty())
                .then(|| StrictDedup::new(&self.strict_dedup))
                .transpose()?,
            ..QuotasUpdate::default()
        };
        for &(name, bytes) in &self.namespace_quotas {
            update.add_namespace(name, Some(bytes))?;
            quota(&format!("namespace_quotas.{name}"), bytes)?;
        }
        Ok(update)
    }
}

fn check_range(
    field: &str,
    value: u64,
    range: &RangeInclusive<u64>,
    show: fn(u64) -> String,
) -> Result<u64, FieldError> {
    if range.contains(&value) {
        return Ok(value);
    }
    let (value, min, max) = (show(value), show(*range.start()), show(*range.end()));
    let detail = format!("{value} is outside the range from {min} to {max}");
    Err(FieldError::invalid(field, detail, "choose a value in that range, or reset the setting"))
}

/// Formats a size exactly, in the largest unit that divides it, such as `512 MiB`.
pub fn format_size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift) {
        Some((shift, unit)) => format!("{} {unit}", bytes >> shift),
        None => format!("{bytes} bytes"),
    }
}
