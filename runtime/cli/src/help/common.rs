//! What `-h` lists for the commands that have too many options or subcommands for one screen.

/// The commands that `dtask -h` describes. It only names the others.
pub(super) const COMMANDS: &str =
    "submit run task apply queue worker troubles why errors dev serve work cluster token";

/// The options whose help `-h` does not shorten, because its first sentence alone omits a risk or
/// does not explain the option.
pub(super) const UNABRIDGED: &str = "allow-exec env cluster-key key yes";

/// The long names of the options that `-h` lists for the command at `path`, in that order. `None`
/// means all of its options.
pub(super) fn options(path: &str) -> Option<&'static str> {
    Some(match path {
        "" => "server access namespace output",
        "submit" => "id payload file wait queue key in at cron timezone every max-retries timeout",
        "run" => "detach stdin id queue timeout max-retries require env secret-env cwd",
        "task list" => {
            "status queue type recurring failing error payload-field created-after count page-size"
        }
        "task update" => "cron timezone every payload queue max-retries timeout reset dry-run",
        "task pause" => "note status queue type owner recurring all dry-run yes",
        "task resume" => "missed status queue type owner recurring all dry-run yes",
        "task cancel" => "run status queue type one-off created-after all dry-run yes",
        "task retry" => "run from all-steps status queue type error created-after rate dry-run yes",
        "task delete" => "cancel status queue type one-off created-before all dry-run yes",
        "task erase" => "status queue type payload-field finished-before dry-run yes",
        "forecast" => "for from file fail-on slots slower model save-model svg backtest",
        "dev" => "nodes workers dir fresh http grpc allow-http allow-secret log",
        "serve" => "id data peer join grpc http advertise-grpc history cluster-key log",
        "work" => {
            "handler allow-exec allow-http slots queue label allow-secret secrets-dir server access"
        }
        "cluster settings" => {
            "notify ui-url retain retain-existing retain-failed namespace-quota reset dry-run"
        }
        "flow step" => "retries retry-delay timeout record-failure input any-input stdin",
        "flow call" | "flow start" | "flow undo" => {
            "type payload queue require max-retries timeout env secret-env"
        }
        "flow map" => "type text queue require max-retries timeout env secret-env",
        "bench" => "local tasks clients batch rate waiting workers duration history",
        _ => return None,
    })
}
