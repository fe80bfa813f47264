//! The jobs, users and fields that an import leaves out. It fails until the caller has named each,
//! because a script would otherwise apply the rest and turn the old scheduler off.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use dtask_core::spec::text::shell_option;

use crate::failure::Failure;

/// The most losses that one error lists.
const LISTED_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The label of each job that is not carried over, and the reason.
    pub jobs: Vec<(String, String)>,
    pub users: BTreeSet<String>,
    /// For each dropped field that can change an outcome, the first note on it, and the ids of the
    /// tasks that lack it.
    pub fields: BTreeMap<String, (String, BTreeSet<String>)>,
    /// A word of a crontab that was read as a program, but can be a user.
    pub possible_user: Option<String>,
}

/// The options that accept a loss.
#[derive(Args, Debug)]
pub(super) struct AcceptedLosses {
    /// Accept that this job cannot be imported (repeatable). The error of an import names each one
    #[arg(long, value_name = "JOB")]
    omit: Vec<String>,
    /// Accept that the jobs of this user run as the worker's user instead (repeatable)
    #[arg(long, value_name = "USER")]
    drop_user: Vec<String>,
    /// Accept that all jobs run without this field (repeatable). The error of an import names each one
    #[arg(long, value_name = "FIELD")]
    drop_field: Vec<String>,
}

impl AcceptedLosses {
    pub(super) fn check(&self, losses: &Losses) -> Result<(), Failure> {
        let Losses { jobs, users, fields, possible_user } = losses;
        if let Some(word) = possible_user {
            return Err(Failure::usage(format!("`{word}` can be a program or a user name")).hint(
                "pass --system if entries name a user, as in /etc/cron.d, or else --no-system",
            ));
        }
        let jobs_left = jobs.iter().filter(|(job, _)| !self.omit.contains(job));
        let jobs_left =
            jobs_left.map(|(job, why)| (format!("{job}: {why}"), shell_option("--omit", job)));
        let users_left = users.iter().filter(|user| !self.drop_user.contains(user)).map(|user| {
            let why =
                format!("the user {user}: a command runs as the user of its worker or container");
            (why, shell_option("--drop-user", user))
        });
        let fields_left = fields.iter().filter(|(field, _)| !self.drop_field.contains(field));
        let fields_left = fields_left.map(|(field, (note, ids))| {
            let listed = Vec::from_iter(ids.iter().take(LISTED_MAX).map(String::as_str)).join(", ");
            let more = if ids.len() > LISTED_MAX { " and others" } else { "" };
            (format!("{field} of {listed}{more}: {note}"), shell_option("--drop-field", field))
        });
        let (causes, options): (Vec<_>, Vec<_>) =
            jobs_left.chain(users_left).chain(fields_left).take(LISTED_MAX).unzip();
        if !causes.is_empty() {
            let message = format!("the import would leave out:\n  {}", causes.join("\n  "));
            let hint = format!("correct the input, or accept that with {}", options.join(" "));
            return Err(Failure::usage(message).hint(hint));
        }
        // The caller expects the task file not to have that job.
        match self.omit.iter().find(|named| jobs.iter().all(|(job, _)| job != *named)) {
            Some(job) => Err(Failure::usage(format!(
                "--omit: {job} is not a job that is left out"
            ))
            .hint(
                "remove the option; to skip a job that can be imported, remove it from the input",
            )),
            None => Ok(()),
        }
    }
}
