//! Attempt outcomes and stop reasons, which workers and nodes share.

/// How an attempt finished. The discriminant is the stored tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum AttemptOutcome {
    Succeeded = 1,
    Failed = 2,
    TimedOut = 3,
    /// The lease expired without a result. This counts against the retries.
    Lost = 4,
    /// The attempt was stopped on request, and is never retried.
    Cancelled = 5,
    /// The attempt was requeued, for example by a draining worker. This uses up no retry.
    Interrupted = 6,
}

impl AttemptOutcome {
    /// The outcome's name in history and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::TimedOut => "timed_out",
            Self::Lost => "lost",
            Self::Cancelled => "cancelled",
            Self::Interrupted => "interrupted",
        }
    }
}

/// The reason why the leader stops an attempt. The discriminant is the stored tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum StopReason {
    Cancelled = 1,
    TimedOut = 2,
    /// A newer run replaces this one, which is killed without a grace period.
    Terminated = 3,
}

impl AttemptOutcome {
    /// The line that describes a failed attempt, and decides its error group. It is never empty. A
    /// negative `exit_code` is a signal.
    pub fn headline(self, error: &str, exit_code: Option<i32>) -> alloc::string::String {
        match (error.lines().map(str::trim).find(|line| !line.is_empty()), exit_code) {
            (Some(line), _) => line.into(),
            (None, Some(code @ 1..)) => alloc::format!("exit code {code}"),
            (None, Some(code @ ..=-1)) => {
                alloc::format!("killed by signal {}", code.saturating_abs())
            }
            (None, _) if self == Self::Lost => "the worker was lost".into(),
            (None, _) if self == Self::TimedOut => "timed out".into(),
            (None, _) => "failed without an error message".into(),
        }
    }
}
