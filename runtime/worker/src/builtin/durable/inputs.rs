//! Computes the fingerprint of a script's step or loop. It leaves out everything that comes from
//! the worker or the attempt, so that only the script's own data can make a replay diverge.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dtask_core::spec::durable::{Fingerprint, StepInput};

use super::wire::{Compared, Input, SOCKET_VARIABLE, Stdin};
use crate::builtin::secrets::SecretMask;

/// Shells, Python and macOS set these by themselves.
const AUTOMATIC_VARIABLES: [&str; 6] =
    ["_", "OLDPWD", "PWD", "SHLVL", "LC_CTYPE", "__CF_USER_TEXT_ENCODING"];
/// Bash exports the code of a function under a name with this prefix.
const FUNCTION_PREFIX: &str = "BASH_FUNC_";
/// The number of variables that a divergence names.
const NAMED_VARIABLES_MAX: usize = 20;
/// These stand for the attempt's `PATH` and first directory inside a value.
const OWN_PATH: &[u8] = b"\0PATH\0";
const OWN_DIRECTORY: &[u8] = b"\0PWD\0";

/// The directory, the variables and the standard input with which an attempt has started.
pub(super) struct Inputs {
    directory: OsString,
    /// The task names the directory, so it is no choice of the worker.
    has_cwd: bool,
    variables: BTreeMap<String, OsString>,
    /// The inode of the pipe that carries the payload.
    stdin: Option<u64>,
}

/// The input of one call.
pub(super) struct CallInput {
    pub(super) input: StepInput,
    /// Says which parts are compared, for the error of a divergence.
    pub(super) parts: Option<String>,
}

impl Inputs {
    pub(super) fn new(cwd: Option<&str>) -> Self {
        let directory = Path::new(cwd.unwrap_or(".")).canonicalize().unwrap_or_default().into();
        Self { directory, has_cwd: cwd.is_some(), variables: BTreeMap::new(), stdin: None }
    }

    pub(super) fn started(&mut self, env: &BTreeMap<String, OsString>, stdin: Option<u64>) {
        (self.variables, self.stdin) = (env.clone(), stdin);
    }

    /// Whether the call could read data that is not compared.
    pub(super) fn has_unread_stdin(&self, input: &Input) -> bool {
        matches!(input.compared, Some((_, Stdin::Unread { inode })) if Some(inode) != self.stdin)
    }

    /// Secrets are left out, so that rotating one changes nothing, and no hash of one is stored.
    pub(super) fn of_call(&self, input: Input, mask: &SecretMask) -> CallInput {
        let Some((compared, stdin)) = input.compared else {
            return CallInput { input: StepInput::ANY, parts: None };
        };
        let stable = |data| self.without_worker(self.without_attempt(data, mask));
        let (mut hashed, mut parts) = match compared {
            Compared::Given(value) => (
                vec![self.without_attempt(value, mask)],
                "the value of --input, and --from of a loop".to_owned(),
            ),
            Compared::Implicit { command, state, mut variables, directory } => {
                let is_first = directory == self.directory.as_bytes();
                let directory = if is_first { OWN_DIRECTORY.into() } else { stable(directory) };
                // A literal path must not depend on where the worker was started. The task's own
                // directory only moves with a symbolic link, and a literal path then does too.
                let words = |data| match self.has_cwd {
                    true => stable(data),
                    false => self.without_attempt(data, mask),
                };
                let mut hashed = vec![words(command), words(state), directory];
                variables.retain(|(name, value)| self.is_exported(name, value));
                variables.sort_unstable();
                let parts = implicit_parts(&variables);
                hashed.extend(variables.into_iter().flat_map(|(name, it)| [name, stable(it)]));
                (hashed, parts)
            }
        };
        // Empty data counts as none, so that `</dev/null` and `--stdin` are the same input.
        hashed.push(match stdin {
            Stdin::Read(data) => {
                parts.insert_str(0, "standard input, and ");
                mask.unnoted(data)
            }
            Stdin::Empty | Stdin::Unread { .. } => Vec::new(),
        });
        let earlier =
            input.earlier.map(|it| Fingerprint::of_input(&self.without_attempt(it, mask)));
        let fingerprint = Fingerprint::of_parts(hashed.iter().map(Vec::as_slice));
        let input = StepInput::new(fingerprint, earlier.unwrap_or(Fingerprint::NONE));
        CallInput { input, parts: Some(parts) }
    }

    /// Whether the script has set this variable.
    fn is_exported(&self, name: &[u8], value: &[u8]) -> bool {
        let name = String::from_utf8_lossy(name);
        !AUTOMATIC_VARIABLES.contains(&&*name)
            && !name.starts_with(FUNCTION_PREFIX)
            && self.variables.get(&*name).is_none_or(|own| own.as_bytes() != value)
    }

    /// Removes the secrets, the paths and the deadline that differ in each attempt. The attempt's
    /// number and fencing token remain, because they look like any other number. Journals of 0.4.0
    /// hold the hash of this result.
    fn without_attempt(&self, data: Vec<u8>, mask: &SecretMask) -> Vec<u8> {
        let socket = self.variable(SOCKET_VARIABLE);
        let directory = &socket[..socket.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        // Until there is a checkpoint, its path is /dev/null.
        let data = replaced(data, self.variable("DTASK_TASK_SAVED"), b"/dev/null");
        let data = replaced(data, directory, b"");
        mask.unnoted(replaced(data, self.variable("DTASK_TASK_DEADLINE"), b""))
    }

    /// Replaces the parts that come from the worker, as in `$PATH:$PWD/bin`. Its other variables
    /// are short, so they could be a part of any item.
    fn without_worker(&self, data: Vec<u8>) -> Vec<u8> {
        let data = replaced_path(data, self.variable("PATH"), OWN_PATH);
        match self.directory.as_bytes() {
            b"/" => data,
            directory => replaced_path(data, directory, OWN_DIRECTORY),
        }
    }

    fn variable(&self, name: &str) -> &[u8] {
        self.variables.get(name).map_or(&[], |it| it.as_bytes())
    }
}

fn implicit_parts(variables: &[(Vec<u8>, Vec<u8>)]) -> String {
    let names = variables.iter().map(|(name, _)| String::from_utf8_lossy(name));
    let mut names = Vec::from_iter(names.take(NAMED_VARIABLES_MAX));
    names.extend((variables.len() > NAMED_VARIABLES_MAX).then(|| "…".into()));
    format!(
        "its command, its directory and the exported variables ({}); to compare only one value in \
         new runs, pass --input VALUE",
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    )
}

fn replaced(data: Vec<u8>, part: &[u8], by: &[u8]) -> Vec<u8> {
    replaced_if(data, part, by, |_, _| true)
}

/// Replaces `path` only where it is a whole path or its leading components.
fn replaced_path(data: Vec<u8>, path: &[u8], by: &[u8]) -> Vec<u8> {
    let is_in_name = |it: &u8| it.is_ascii_alphanumeric() || !it.is_ascii() || b"._-".contains(it);
    replaced_if(data, path, by, |before, after| {
        !before.is_some_and(|it| is_in_name(it) || *it == b'/') && !after.is_some_and(is_in_name)
    })
}

/// `fits` gets the bytes before and after an occurrence.
fn replaced_if(
    data: Vec<u8>,
    part: &[u8],
    by: &[u8],
    fits: impl Fn(Option<&u8>, Option<&u8>) -> bool,
) -> Vec<u8> {
    if part.is_empty() {
        return data;
    }
    let (mut result, mut done) = (Vec::new(), 0);
    for (at, window) in data.windows(part.len()).enumerate() {
        if at >= done && window == part && fits(data[..at].last(), data.get(at + part.len())) {
            result.extend(data[done..at].iter().chain(by));
            done = at + part.len();
        }
    }
    result.extend(&data[done..]);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The input of a step on a worker whose own values all contain `own`. In the step's command,
    /// directory and variables, `%` stands for `own` too.
    fn input(own: &str, command: &str, directory: &str, exported: &[(&str, &str)]) -> StepInput {
        let text = |it: &str| it.replace('%', own);
        let initial = [
            ("PATH", "/opt/%/bin:/bin"),
            ("HOME", "/home/%"),
            ("TOKEN", "secret-of-%"),
            ("DTASK_TASK_ATTEMPT", "%"),
            ("DTASK_TASK_DEADLINE", "2030-%"),
            ("DTASK_TASK_SAVED", if own == "1" { "/dev/null" } else { "/tmp/%/saved" }),
            (SOCKET_VARIABLE, "/tmp/%/flow"),
        ];
        let variables = initial.map(|(name, it)| (name.to_owned(), text(it).into())).into();
        let inputs =
            Inputs { directory: text("/srv/%").into(), has_cwd: true, variables, stdin: None };
        let all = BTreeMap::from_iter(initial.iter().chain(exported).copied());
        let command = text(command).replace("SAVED", &text(initial[5].1)).into_bytes();
        let compared = Compared::Implicit {
            command: command.clone(),
            state: Vec::new(),
            variables: all.into_iter().map(|(name, it)| (name.into(), text(it).into())).collect(),
            directory: text(directory).into(),
        };
        let input = Input { earlier: Some(command), compared: Some((compared, Stdin::Empty)) };
        inputs.of_call(input, &SecretMask::new(&[text("secret-of-%")], &[])).input
    }

    #[test]
    fn only_the_data_of_the_script_differs_between_workers() {
        let matches = |command, directory, exported: &[_]| {
            let [first, second] = ["1", "2"].map(|own| input(own, command, directory, exported));
            second.matches(first.fingerprint())
        };
        assert!(matches("/srv/%/pay\0secret-of-%\0/tmp/%/report\0SAVED 2030-%", "/srv/%", &[]));
        assert!(matches("pay", "/srv/%/a", &[("PATH", "/srv/%/bin:/opt/%/bin:/bin")]));
        assert!(matches("pay", "/etc", &[("HEADER", "Bearer secret-of-%")]));
        assert!(matches("pay", "/srv/%", &[("_", "%"), ("SHLVL", "%"), ("BASH_FUNC_f", "%")]));
        assert!(!matches("pay\0%", "/srv/%", &[]));
        assert!(!matches("pay", "/data/%", &[]));
        assert!(!matches("pay", "/srv/%", &[("ROW", "%")]));
        assert!(!matches("pay", "/srv/%", &[("HOME", "/customers/%")]));
    }

    #[test]
    fn literal_path_does_not_depend_on_the_first_directory() {
        let is_stable = |has_cwd, compared: &dyn Fn(&str) -> Compared| {
            let [first, second] = ["/app", "/srv"].map(|directory| {
                let inputs = Inputs { directory: directory.into(), has_cwd, ..Inputs::new(None) };
                let compared = Some((compared(directory), Stdin::Empty));
                inputs.of_call(Input { earlier: None, compared }, &SecretMask::default()).input
            });
            first == second
        };
        let step = |command: &str, directory: &str| Compared::Implicit {
            command: command.into(),
            state: Vec::new(),
            variables: Vec::new(),
            directory: directory.into(),
        };
        assert!(is_stable(false, &|own| step("/app/pay.sh", own)));
        assert!(is_stable(true, &|own| step("curl https://x/app/pay https://app /apple", own)));
        assert!(is_stable(true, &|_| Compared::Given("/app/a".into())));
    }

    #[test]
    fn entry_of_release_0_4_is_compared_by_its_command() {
        let recorded = Fingerprint::of_input(b"pay\0ada\0***\0/report\0/dev/null");
        let recorded = Fingerprint::from_bits(7 << 32 | recorded.bits());
        let step = |row| {
            let command = format!("pay\0{row}\0secret-of-%\0/tmp/%/report\0SAVED");
            input("2", &command, "/etc", &[("NEW", "1")])
        };
        assert!(step("ada").matches(recorded) && !step("bob").matches(recorded));
    }

    #[test]
    fn request_of_release_0_4_does_not_opt_out() {
        let parse = |json| serde_json::from_str::<super::super::wire::Operation>(json);
        assert!(parse(r#"{"Step":{"name":"a","input":[1]}}"#).is_err());
        assert!(parse(r#"{"Step":{"name":"a","input":null,"compared":null}}"#).is_ok());
    }
}
