//! Maps the verified claims of a login to a subject and its permissions.

use std::collections::BTreeSet;

use dtask_client::api::{ApiError, Reason};
use dtask_core::grant::{Role, TokenGrant};
use dtask_core::namespace;
use dtask_core::spec::qualify::check_namespace;
use dtask_proto::v1;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use tonic::Code;

use super::jwt::{Claims, GOOGLE, text};
use crate::convert::grant::requested_grant;
use crate::edge::users::user_hash;

/// Claims that do not tell the users of an issuer apart.
const SHARED_CLAIMS: [&str; 7] = ["iss", "aud", "azp", "email_verified", "typ", "ver", "token_use"];
/// With the issuer's name and a hash, a subject then fits the 128 characters of a name.
const NAME_CHARS_MAX: usize = 72;
/// `#` ends the subject in a session's name, and `~` starts the hash.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'#').add(b'%').add(b'~');

/// A rule as the file has it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RuleEntry {
    #[serde(default, rename = "match")]
    conditions: Claims,
    role: String,
    namespace: Option<String>,
    #[serde(default)]
    types: Vec<String>,
    #[serde(default)]
    queues: Vec<String>,
}

pub(super) struct Rule {
    conditions: Vec<Condition>,
    /// The permissions, as a request without a name and an expiry time.
    pub(super) request: v1::CreateTokenRequest,
    grant: TokenGrant,
}

/// Requires that the claim at `path` has one of the `values`, each of which can be a pattern.
struct Condition {
    path: Vec<String>,
    values: Vec<String>,
}

/// What a session is for, which selects among the matching rules.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    WebUi,
    Namespace(&'a str),
    Any,
}

impl RuleEntry {
    pub(super) fn check(self, issuer: &str) -> Result<Rule, String> {
        let mut conditions = Vec::new();
        flatten(&[], &self.conditions, &mut conditions)?;
        if conditions.iter().all(|it| SHARED_CLAIMS.iter().any(|claim| it.path == [*claim])) {
            return Err("it would admit everyone who has a token of this issuer; add a condition \
                        such as match.groups = \"NAME\" or match.sub = \"ID\""
                .to_owned());
        }
        let on = |claim: &str| conditions.iter().find(|it| it.path == [claim]);
        let has_domain =
            on("email").is_some_and(|it| it.values.iter().any(|it| it.starts_with('*')));
        if issuer == GOOGLE && has_domain && on("hd").is_none() {
            return Err("a private Google account can have an address of your domain; add \
                        match.hd = \"DOMAIN\""
                .to_owned());
        }
        let role = match self.role.as_str() {
            "metrics" => v1::AccessRole::Metrics,
            "read" => v1::AccessRole::Read,
            "submit" => v1::AccessRole::Submit,
            "operate" => v1::AccessRole::Operate,
            "admin" => v1::AccessRole::Admin,
            other => {
                return Err(format!(
                    "a session cannot have the role {other:?}; use metrics, read, submit, operate \
                     or admin, and give workers an access token"
                ));
            }
        };
        let mut queues = self.queues;
        if let Some(name) = &self.namespace {
            check_namespace("namespace", name)
                .map_err(|it| format!("{}; {}", it.detail, it.hint))?;
            if queues.is_empty() {
                queues.push(namespace::WILDCARD.into());
            }
            queues = queues.iter().map(|queue| format!("{name}/{queue}")).collect();
        }
        let request = v1::CreateTokenRequest {
            name: "rule".to_owned(),
            role: role.into(),
            types: self.types,
            queues,
            ..Default::default()
        };
        let grant = requested_grant(&request).map_err(|ApiError(error)| {
            error
                .errors
                .iter()
                .fold(error.detail.clone(), |text, it| format!("{text}; {}", it.hint))
        })?;
        Ok(Rule { conditions, request, grant })
    }
}

/// Turns the nested tables of `match` into one condition for each claim.
fn flatten(parent: &[String], table: &Claims, all: &mut Vec<Condition>) -> Result<(), String> {
    for (name, value) in table {
        let path = [parent, std::slice::from_ref(name)].concat();
        if let Some(inner) = value.as_object().filter(|inner| !inner.is_empty()) {
            flatten(&path, inner, all)?;
            continue;
        }
        let values: Option<Vec<String>> = entries(value).iter().map(scalar).collect();
        let is_email = path == ["email"];
        let is_valid = |it: &String| is_pattern(it) && !(is_email && it.starts_with('@'));
        let values = values.filter(|it| !it.is_empty() && it.iter().all(is_valid));
        let values = values.ok_or_else(|| {
            format!(
                "match.{} has the invalid value {value}; use a value or a list of values, with `*` \
                 only as in *@DOMAIN, PREFIX:* or PREFIX/*",
                path.join(".")
            )
        })?;
        let fold = |value: String| if is_email { value.to_ascii_lowercase() } else { value };
        all.push(Condition { path, values: values.into_iter().map(fold).collect() });
    }
    Ok(())
}

/// A wildcard must adjoin a separator, or it would also match names that only begin or end alike.
fn is_pattern(value: &str) -> bool {
    let rest = value.strip_prefix("*@").or(value.strip_suffix(":*")).or(value.strip_suffix("/*"));
    let fixed = rest.unwrap_or(value);
    !fixed.is_empty() && !fixed.contains('*')
}

pub(super) fn entries(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Providers disagree on whether ids and flags are strings, so values are compared as text.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

impl Condition {
    fn claim<'a>(&self, claims: &'a Claims) -> Option<&'a Value> {
        let (first, rest) = self.path.split_first()?;
        rest.iter().try_fold(claims.get(first)?, |value, name| value.get(name))
    }

    fn holds(&self, claims: &Claims) -> bool {
        let mut found = self.claim(claims).into_iter().flat_map(entries).filter_map(scalar);
        found.any(|found| {
            self.values.iter().any(|value| match value.split_once('*') {
                Some((start, end)) => found.starts_with(start) && found.ends_with(end),
                None => found == *value,
            })
        })
    }
}

/// Removes `email` unless it is verified, and otherwise writes it in lower case.
pub(super) fn with_verified_email(mut claims: Claims) -> Claims {
    let is_verified = claims.get("email_verified").and_then(scalar).is_some_and(|it| it == "true");
    match text(&claims, "email").filter(|_| is_verified).map(str::to_ascii_lowercase) {
        Some(email) => claims.insert("email".to_owned(), email.into()),
        None => claims.remove("email"),
    };
    claims
}

/// The name of a login in the audit log. No user can choose claims that give another user's name.
pub(super) fn subject(issuer: &str, name_claim: Option<&str>, claims: &Claims) -> String {
    let id = text(claims, "sub").unwrap_or_default();
    let chosen = name_claim.and_then(|claim| text(claims, claim));
    let (name, is_unique) = match (chosen, text(claims, "email").filter(|it| it.contains('@'))) {
        (Some(name), _) => (name, false),
        (None, Some(email)) => (email, true),
        (None, None) => (id, !id.contains('@')),
    };
    let name = utf8_percent_encode(name, ESCAPED).to_string();
    if is_unique && name.len() <= NAME_CHARS_MAX {
        return format!("{issuer}:{name}");
    }
    format!("{issuer}:{name:.NAME_CHARS_MAX$}~{}", user_hash(id))
}

/// The rule that admits `subject`.
pub(super) fn select<'a>(
    rules: &'a [Rule],
    claims: &Claims,
    subject: &str,
    purpose: Purpose<'_>,
) -> Result<&'a Rule, ApiError> {
    let matching = || rules.iter().filter(|rule| rule.conditions.iter().all(|it| it.holds(claims)));
    let within = |name| matching().find(|rule| rule.grant.namespace() == name);
    let reads_all = |rule: &&Rule| !rule.grant.is_scoped() && rule.grant.role.permits(Role::Read);
    let found = match (matching().next(), purpose) {
        (None, _) => Err(format!("no rule admits {subject}{}", missing_claims(rules, claims))),
        (Some(first), Purpose::Any) => Ok(first),
        (Some(_), Purpose::Namespace(name)) => within(Some(name))
            .or_else(|| within(None))
            .ok_or_else(|| format!("no rule admits {subject} to the namespace {name}")),
        (Some(_), Purpose::WebUi) => matching().find(reads_all).ok_or_else(|| {
            format!(
                "{subject} cannot use the web UI, which needs permission to read the whole \
                 cluster; use `dtask login` instead"
            )
        }),
    };
    found.map_err(|detail| ApiError::new(Code::PermissionDenied, Reason::Forbidden, detail))
}

/// Says which claims the rules need and the login lacks, which is the usual mistake in a setup.
fn missing_claims(rules: &[Rule], claims: &Claims) -> String {
    let conditions = rules.iter().flat_map(|rule| &rule.conditions);
    let missing = conditions.filter(|it| it.claim(claims).is_none()).map(|it| it.path.join("."));
    let missing = BTreeSet::from_iter(missing);
    let is_elsewhere = claims.get("_claim_names").is_some_and(|it| it.get("groups").is_some());
    if missing.contains("groups") && (is_elsewhere || claims.contains_key("hasgroups")) {
        return ": the user has too many groups, so the provider sent none; have it send only the \
                groups that are assigned to the application, or match roles instead"
            .to_owned();
    }
    if missing.is_empty() {
        return "; ask an administrator for access".to_owned();
    }
    let shown = |claim: String| match claim.as_str() {
        "email" => "email (missing or not verified)".to_owned(),
        _ => claim,
    };
    format!(
        "; ask an administrator for access. The rules use claims that the provider did not send: \
         {}",
        Vec::from_iter(missing.into_iter().map(shown)).join(", ")
    )
}
