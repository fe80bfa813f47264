//! Runs the `dtask` binary without a cluster, and checks its error messages, hints and exit codes.
#![cfg(not(madsim))]

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

fn dtask(folder: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dtask"));
    command.current_dir(folder).args(args);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DTASK_") {
            command.env_remove(name);
        }
    }
    command
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

fn run(args: &[&str]) -> Output {
    dtask(temp_dir().path(), args).output().expect("the binary runs")
}

/// Runs `dtask` and asserts that it exits with `code` and prints an error that contains `texts`.
#[track_caller]
fn assert_fails(args: &[&str], code: i32, texts: &[&str]) {
    let output = run(args);
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{args:?}: {printed}");
    assert!(printed.starts_with("error: "), "{args:?}: {printed}");
    assert!(!printed.contains("panicked"), "{args:?}: {printed}");
    for text in texts {
        assert!(printed.contains(text), "{args:?} does not say {text:?}: {printed}");
    }
}

#[track_caller]
fn assert_prints(args: &[&str], expected: &str) {
    let output = run(args);
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {printed}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{args:?}");
}

#[test]
fn invalid_cron_field_is_underlined() {
    let output = run(&["cron", "next", "0 25 * * *"]);
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2));
    let lines: Vec<_> = printed.lines().collect();
    assert!(lines[0].starts_with("error: cron_expr: ") && lines[0].contains("hour"), "{printed}");
    assert_eq!(&lines[1..3], ["  0 25 * * *", "    ^^"], "{printed}");
    assert_fails(&["submit", "--cron", "0 25 * * *", "x"], 2, &["hour", "hint: "]);
    assert_fails(&["cron", "explain", "0 0 30 2 *"], 2, &["cron_expr"]);
}

#[test]
fn invalid_input_fails_before_any_request() {
    let zone = ["submit", "--cron", "0 9 * * *", "--timezone", "Europe/Pariss", "x"];
    assert_fails(&zone, 2, &["timezone", "did you mean Europe/Paris?"]);
    assert_fails(&["submit", "--priority", "12", "x"], 2, &["priority", "12", "9"]);
    assert_fails(&["submit", "--priority", "high", "x"], 2, &["priority", "high"]);
    assert_fails(&["submit", "--id", "no spaces", "x"], 2, &["id: "]);
    assert_fails(&["submit", "--at", "2030-01-01T00:00:00", "x"], 2, &["at", "time zone"]);
    assert_fails(&["submit", "--every", "5", "x"], 2, &["every", "unit"]);
    assert_fails(
        &["submit", "--overlap", "never", "--every", "5s", "x"],
        2,
        &["overlap", "allow, skip"],
    );
    assert_fails(&["submit", "--payload", "@/no/such/file", "x"], 2, &["/no/such/file"]);
    assert_fails(&["submit", "--env", "A", "--", "true"], 2, &["--env", "NAME=VALUE"]);
    assert_fails(&["task", "list", "--status", "done"], 2, &["status", "`done`", "succeeded"]);
}

#[test]
fn usage_error_has_a_hint() {
    assert_fails(&["submit", "--prority", "3", "x"], 2, &["--prority", "hint: ", "--priority"]);
    assert_fails(&["submit"], 2, &["dtask submit --help"]);
    assert_fails(&["sbmit"], 2, &["sbmit", "submit"]);
    assert_fails(&[], 2, &["hint: "]);
    assert_fails(&["serve", "--data", "d"], 2, &["--id", "--peer"]);
    assert_fails(&["submit", "--at", "x", "--cron", "y", "z"], 2, &["--at", "--cron"]);
    let submit = ["submit", "--wait", "--every", "5s", "x"];
    assert_fails(&submit, 2, &["--wait", "dtask task wait"]);
}

#[test]
fn update_validates_options_like_submit() {
    assert_fails(&["task", "update"], 2, &["<ID>", "dtask task update --help"]);
    assert_fails(&["task", "update", "a", "--id", "b"], 2, &["--id"]);
    assert_fails(&["task", "update", "a", "--at", "x", "--cron", "y"], 2, &["--at", "--cron"]);
    assert_fails(&["task", "update", "a", "--env", "A=b"], 2, &["COMMAND"]);
}

#[test]
fn command_without_dashes_gets_a_corrected_example() {
    assert_fails(&["submit", "ls", "-l"], 2, &["dtask submit -- ls -l"]);
    let args = ["submit", "--id", "a", "echo", "it's late"];
    assert_fails(&args, 2, &[r"dtask submit --id a -- echo 'it'\''s late'"]);
    assert_fails(&["submit", "--wait", "echo", "hi"], 2, &["put the command after --"]);
    assert_fails(&["run", "date"], 2, &["dtask run -- date"]);
    assert_fails(&["submit", "--type", "resize"], 2, &["dtask submit TYPE"]);
}

#[test]
fn out_of_range_values_are_reported() {
    for option in ["--in", "--catch-up", "--timeout", "--backoff-base"] {
        let reported = format!("{option}: -5s is negative");
        assert_fails(&["submit", option, "-5s", "x"], 2, &[&reported, "zero or more"]);
    }
    assert_fails(&["submit", "--in=-5s", "x"], 2, &["in: ", "is negative", "zero or more"]);
    assert_fails(&["task", "list", "--page-size", "-1"], 2, &["--page-size: -1 is negative"]);
    assert_fails(&["submit", "--max-retries", "-1", "x"], 2, &["max_retries", "0 to 10000"]);
    assert_fails(
        &["submit", "--no-retry-exit", "-9,300", "x"],
        2,
        &["300 is not a valid exit code"],
    );
    let late = ["submit", "--at", "9999-12-31T23:59:59Z", "x"];
    assert_fails(&late, 2, &["at: ", "outside the supported date range", "a year from 1 to 9998"]);
}

#[test]
fn malformed_address_error_shows_the_expected_form() {
    let right = "HOST:PORT, such as 127.0.0.1:21100";
    assert_fails(&["task", "list", "--server", "21100"], 2, &["--server", right]);
    assert_fails(&["submit", "x", "--server", "http://127.0.0.1:21100"], 2, &["--server", right]);
    assert_fails(&["work", "--allow-exec", "--server", ""], 2, &["--server", "127.0.0.1:7100"]);
}

#[test]
fn new_node_rejects_history_file_that_is_not_sqlite() {
    let folder = temp_dir();
    std::fs::write(folder.path().join("notes.txt"), "buy milk").expect("it writes");
    let args = ["serve", "--id", "1", "--data", "d", "--peer", "1=127.0.0.1:1"];
    let output = dtask(folder.path(), &args)
        .args(["--grpc", "127.0.0.1:0", "--http", "127.0.0.1:0", "--history", "sqlite:notes.txt"])
        .output()
        .expect("the binary runs");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(printed.contains("error: --history: notes.txt: not an SQLite database"), "{printed}");
}

#[test]
fn run_refuses_schedules_and_points_to_submit() {
    assert_fails(
        &["run", "--cron", "* * * * *", "--", "true"],
        2,
        &["--cron", "dtask submit --cron"],
    );
    assert_fails(&["run", "--in", "5s", "--", "true"], 2, &["dtask submit --in"]);
}

#[test]
fn an_unreachable_cluster_has_its_own_exit_code() {
    let here = "127.0.0.1:1";
    assert_fails(&["submit", "--server", here, "x"], 5, &[here, "nothing was changed", "hint: "]);
    assert_fails(&["task", "get", "a", "--server", here], 5, &[here]);
    assert_fails(&["cluster", "status", "--server", here], 5, &[here]);
    assert_fails(&["queue", "pause", "mail", "--server", here], 5, &[here]);
    // `dtask run` reserves the lower exit codes for the command.
    assert_fails(&["run", "--server", here, "--", "true"], 125, &[here]);
}

#[test]
fn non_loopback_address_needs_insecure() {
    let serve = |grpc| ["serve", "--id", "1", "--data", "d", "--peer", "1=h:1", "--grpc", grpc];
    assert_fails(&serve("0.0.0.0:7100"), 2, &["--grpc", "0.0.0.0:7100", "--insecure"]);
    assert_fails(&serve("localhost"), 2, &["--grpc", "HOST:PORT"]);
    assert_fails(&["dev", "--http", "192.168.1.1:80"], 2, &["--http", "--insecure"]);
}

#[test]
fn allow_user_needs_a_known_user_and_a_node_that_checks_users() {
    assert_fails(&["dev", "--allow-user", "no such user"], 2, &["unknown user `no such user`"]);
    assert_fails(&["dev", "--allow-user", "root", "--insecure"], 2, &["restricts nothing"]);
    assert_fails(&["dev", "--allow-user", "root", "--http", "0.0.0.0:80"], 2, &["--insecure"]);
}

#[test]
fn cron_works_offline() {
    let next = |zone, after| {
        ["cron", "next", "30 2 * * *", "--timezone", zone, "--after", after, "--count", "2"]
    };
    // 02:30 does not exist on the 29th: it fires at the first instant after the gap.
    assert_prints(
        &next("Europe/Paris", "2026-03-28T12:00:00Z"),
        "2026-03-29T03:00:00+02:00\n2026-03-30T02:30:00+02:00\n",
    );
    assert_prints(
        &next("UTC", "2026-01-05T00:00:00Z"),
        "2026-01-05T02:30:00+00:00\n2026-01-06T02:30:00+00:00\n",
    );
    let explained = run(&["cron", "explain", "30 2 * * 1-5", "-o", "json"]);
    let json: serde_json::Value = serde_json::from_slice(&explained.stdout).expect("JSON");
    assert!(json["explanation"].as_str().is_some_and(|text| text.contains("02:30")), "{json}");
}

#[test]
fn help_and_version_exit_successfully() {
    for args in [&["--help"][..], &["submit", "--help"], &["task", "logs", "--help"]] {
        let output = run(args);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success() && printed.contains("Example"), "{args:?}: {printed}");
    }
    assert_prints(&["-V"], &format!("dtask {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn closed_stdout_exits_quietly() {
    let args = ["cron", "next", "* * * * * *", "--count", "10000"];
    let mut child = dtask(temp_dir().path(), &args)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary runs");
    drop(child.stdout.take());
    let mut printed = String::new();
    child.stderr.take().expect("piped").read_to_string(&mut printed).expect("text");
    assert!(child.wait().expect("it ends").success(), "{printed}");
    assert_eq!(printed, "");
}

#[test]
fn flag_beats_environment_beats_file_beats_default() {
    let folder = temp_dir();
    let file =
        "server = [\"a:1\", \"b:1\"]\n[work]\nslots = 4\nallow_exec = true\nqueue = \"mail\"\n";
    std::fs::write(folder.path().join("dtask.toml"), file).expect("the file is written");
    let print = |environment: &[(&str, &str)], args: &[&str]| {
        let mut command = dtask(folder.path(), &["config", "print", "-o", "json"]);
        let output = command.args(args).envs(environment.iter().copied()).output();
        let output = output.expect("the binary runs");
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "{printed}");
        let settings: serde_json::Value = serde_json::from_slice(&output.stdout).expect("JSON");
        move |section: &str, key: &str| {
            let list = settings.as_array().expect("a list");
            let found = list.iter().find(|s| s["section"] == section && s["key"] == key);
            let found = found.unwrap_or_else(|| panic!("{section}.{key} is not listed"));
            (found["values"].to_string(), found["source"].to_string())
        }
    };
    let of = |value: &str, source: &str| (value.to_owned(), format!("\"{source}\""));

    let setting = print(&[], &[]);
    assert_eq!(setting("", "server"), of(r#"["a:1","b:1"]"#, "dtask.toml:1"));
    assert_eq!(setting("work", "slots"), of(r#"["4"]"#, "dtask.toml:3"));
    assert_eq!(setting("work", "allow_exec"), of(r#"["true"]"#, "dtask.toml:4"));
    assert_eq!(setting("work", "drain_timeout"), of(r#"["30s"]"#, "default"));
    assert_eq!(setting("serve", "id"), of("[]", "default"));

    let setting = print(&[("DTASK_SLOTS", "5"), ("DTASK_SERVER", "c:1")], &[]);
    assert_eq!(setting("work", "slots"), of(r#"["5"]"#, "environment DTASK_SLOTS"));
    assert_eq!(setting("", "server"), of(r#"["c:1"]"#, "environment DTASK_SERVER"));

    let setting = print(&[("DTASK_SERVER", "c:1")], &["--server", "d:1"]);
    assert_eq!(setting("", "server"), of(r#"["d:1"]"#, "flag --server"));
}

#[test]
fn config_error_names_its_line() {
    let folder = temp_dir();
    let path = folder.path().join("other.toml");
    let args = ["--config", path.to_str().expect("UTF-8"), "config", "print"];
    let printed = |text: &str| {
        std::fs::write(&path, text).expect("the file is written");
        let output = dtask(folder.path(), &args).output().expect("the binary runs");
        assert_eq!(output.status.code(), Some(2), "{text}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let unknown = printed("[work]\nslot = 4\n");
    assert!(unknown.contains("other.toml:2: unknown key `slot` in [work]"), "{unknown}");
    assert!(unknown.contains("did you mean `slots`?"), "{unknown}");
    assert!(printed("[wrok]\nslots = 4\n").contains("did you mean `work`?"));
    assert!(printed("\n\nslots =\n").contains("other.toml:3: "));
    assert!(printed("server = 1.5\n").contains("`server` cannot be a float"));
}

#[test]
fn invalid_config_value_names_the_file() {
    let folder = temp_dir();
    std::fs::write(folder.path().join("dtask.toml"), "\noutput = \"xml\"\n").expect("written");
    let output = dtask(folder.path(), &["cron", "explain", "@daily"]).output().expect("it runs");
    let printed = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(printed.contains("xml") && printed.contains("dtask.toml:2"), "{printed}");
}

#[test]
fn worker_rejects_invalid_options() {
    assert_fails(&["work"], 2, &["--handler TYPE=COMMAND", "--allow-exec"]);
    assert_fails(&["work", "--handler", "resize"], 2, &["--handler", "resize", "TYPE=COMMAND"]);
    assert_fails(&["work", "--allow-exec", "--label", "x"], 2, &["--label", "K=V"]);
    assert_fails(&["work", "--allow-exec", "--slots", "0"], 2, &["--slots"]);
    let labels = (0..65).map(|n| format!("k{n}=v")).collect::<Vec<_>>().join(",");
    assert_fails(&["work", "--allow-exec", "--label", &labels], 2, &["65 labels", "64"]);
    assert_fails(&["work", "--allow-exec", "--drain-timeout", "5"], 2, &["drain_timeout"]);
    assert_fails(&["work", "--allow-exec", "--log", "=="], 2, &["--log"]);
}

#[test]
fn worker_without_cluster_stops_on_sigterm() {
    let mut child = dtask(temp_dir().path(), &["work", "--allow-exec", "--server", "127.0.0.1:1"])
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary runs");
    // SIGTERM would kill the worker until it has installed its handler.
    let status = format!("/proc/{}/status", child.id());
    let catches_term = || {
        let text = std::fs::read_to_string(&status).expect("the process is running");
        let mask = text.lines().find_map(|line| line.strip_prefix("SigCgt:")).expect("a mask");
        u64::from_str_radix(mask.trim(), 16).expect("hexadecimal") & (1 << 14) != 0
    };
    while !catches_term() {
        std::thread::yield_now();
    }
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).expect("it is running");
    assert_eq!(child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn submit_rejects_tasks_that_could_never_run() {
    assert_fails(&["submit", "--env", "A=b", "resize"], 2, &["--env", "resize", "--"]);
    assert_fails(&["submit", "--cwd", "/tmp", "resize"], 2, &["--cwd"]);
    assert_fails(&["submit", "exec", "--payload", r#"{"argv":"ls -l"}"#], 2, &["payload", "argv"]);
    assert_fails(&["submit", "exec"], 2, &["payload", "argv"]);
}

#[test]
fn mistakes_with_secrets_and_retention_name_the_right_form() {
    assert_fails(
        &["submit", "--secret-env", "db-password", "--", "true"],
        2,
        &["PASSWORD=db-password"],
    );
    assert_fails(&["submit", "--retain", "never", "--", "true"], 2, &["forever"]);
    assert_fails(&["submit", "--notify", "slack-ops", "--", "true"], 2, &["secret:NAME", "none"]);
}

/// Otherwise, a renamed option would be noticed only when a service fails to start.
#[test]
fn packaged_units_and_their_configuration_files_are_valid() {
    let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging");
    let unit = |name: &str| {
        std::fs::read_to_string(format!("{packaging}/systemd/dtask-{name}.service"))
            .expect("a unit")
    };
    for unit in [unit("scheduler"), unit("worker")] {
        let start =
            unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).expect("a command");
        // The parser alone does not read the configuration file, which has the required options.
        if let Err(error) = dtask_cli::command().try_get_matches_from(start.split_whitespace()) {
            assert_eq!(format!("{:?}", error.kind()), "MissingRequiredArgument", "{error}");
        }
        let (_, file) = start.split_once("--config /etc/dtask/").expect("a configuration file");
        let file = format!("{packaging}/config/{file}");
        let output = dtask(temp_dir().path(), &["config", "print", "--config", &file])
            .output()
            .expect("the binary runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let worker = unit("worker");
    assert!(worker.contains("\nKillMode=mixed\n"), "SIGTERM would interrupt draining handlers");
    assert!(worker.contains("\nOOMPolicy=continue\n"), "one handler could stop the whole worker");
}

#[test]
fn apply_validates_files_before_any_request() {
    let folder = temp_dir();
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).expect("it is written");
    };
    let apply = |args: &[&str], code: i32, texts: &[&str]| {
        let args = [&["apply", "--server", "127.0.0.1:1", "-f"], args].concat();
        let output = dtask(folder.path(), &args).output().expect("the binary runs");
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {printed}");
        assert!(texts.iter().all(|text| printed.contains(text)), "{args:?}: {printed}");
    };
    file("good.yaml", "id: a\ntype: x\n");
    file("bad.yaml", "id: b\ntype: x\ntimeout: 30\n");
    apply(&["good.yaml", "bad.yaml"], 2, &["error: bad.yaml:3: timeout: ", "its unit"]);
    file("bad.yaml", "id: a\ntype: x\n");
    apply(&["."], 2, &["good.yaml:1: ", "already used by the task at ./bad.yaml:1"]);
    apply(&["none.yaml"], 2, &["cannot read none.yaml"]);
    apply(&["good.yaml"], 5, &["127.0.0.1:1", "nothing was changed"]);
    assert_fails(&["apply"], 2, &["--file"]);
    assert_fails(&["apply", "-f", "x", "--exit-code"], 2, &["--dry-run"]);
}

#[test]
fn option_that_would_be_ignored_is_refused() {
    for option in ["--timezone", "--queue", "--key", "--owner"] {
        let empty = format!("{option} is empty");
        assert_fails(&["submit", "--cron", "@daily", option, "", "x"], 2, &[&empty]);
        assert_fails(&["submit", option, "", "--", "true"], 2, &[&empty]);
    }
    assert_fails(&["submit", "--timezone", "Europe/Paris", "x"], 2, &["has no effect", "--cron"]);
    assert_fails(&["submit", "--payload", "@/dev/null", "x"], 2, &["is empty", "pass ''"]);
    assert_fails(&["task", "send", "a", "go", "-"], 2, &["is empty", "pass ''"]);
    assert_fails(&["submit", "--env", "A=secret:a", "--", "env"], 2, &["--secret-env"]);
}

#[test]
fn dev_refuses_a_default_port_that_is_in_use() {
    // If this fails, another process has the port.
    let _taken = std::net::TcpListener::bind("127.0.0.1:7100");
    let output = run(&["dev", "--http", "127.0.0.1:0", "--clock", "2030-01-01T00:00:00Z"]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{printed}");
    assert!(printed.contains("7100: the port is in use") && printed.contains("--server"));
}

#[test]
fn worker_refuses_to_run_commands_without_a_temporary_directory() {
    let folder = temp_dir();
    let mut work = dtask(folder.path(), &["work", "--allow-exec", "--server", "127.0.0.1:1"]);
    let output = work.env("TMPDIR", "/dev/null").output().expect("the binary runs");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("set TMPDIR"), "{output:?}");
}

#[test]
fn import_fails_until_each_omitted_job_user_and_field_is_named() {
    let cron_job = |name: &str, container: &str| {
        let pod = format!("{{spec: {{template: {{spec: {{containers: [{container}]}}}}}}}}");
        let spec = format!("{{schedule: '@daily', jobTemplate: {pod}}}");
        format!(
            "---\napiVersion: batch/v1\nkind: CronJob\nmetadata: {{name: {name}}}\nspec: {spec}\n"
        )
    };
    let k8s = cron_job("a", "{name: a, command: [a], securityContext: {runAsUser: 1000}, x: 1}")
        + &cron_job("b", "{name: b, image: b}");
    let dkron = r#"[
        {"name":"a","schedule":"@daily","executor":"shell","executor_config":{"command":"a","x":1}},
        {"name":"c","parent_job":"a","executor":"shell","executor_config":{"command":"c","su":"app"}},
        {"name":"b","schedule":"@daily","executor":"grpc"}]"#;
    let cases = [
        ("crontab", "0 1 * * * root /a\n@reboot root /b\n", "line 2", "root"),
        ("k8s", &k8s, "b", "1000"),
        ("dkron", dkron, "b", "app"),
    ];
    let folder = temp_dir();
    for (kind, input, job, user) in cases {
        let file = folder.path().join(kind);
        std::fs::write(&file, input).expect("it is written");
        let import = ["import", kind, file.to_str().expect("text")];
        let (omit, drop) = (["--omit", job], ["--drop-user", user]);
        assert_eq!(run(&import).stdout, b"", "{kind}");
        assert_fails(&[&import[..], &drop].concat(), 2, &[&format!("{job}: "), "--omit"]);
        assert_fails(&[&import[..], &omit].concat(), 2, &[&format!("--drop-user {user}")]);
        let mut accepted = [&import[..], &omit, &drop].concat();
        if kind != "crontab" {
            assert_fails(&accepted, 2, &["x of a: ", "with --drop-field x"]);
            accepted.extend(["--drop-field", "x"]);
        }
        let output = run(&accepted);
        assert!(output.status.success() && !output.stdout.is_empty(), "{kind}: {output:?}");
        assert_fails(&[&accepted[..], &["--omit", "a"]].concat(), 2, &["not a job that is left"]);
    }
}

#[test]
fn import_converts_files_of_other_schedulers() {
    let folder = temp_dir();
    let crontab = "30 2 * * * /opt/backup\n@reboot /opt/warm-up\n";
    std::fs::write(folder.path().join("crontab"), crontab).expect("it is written");
    let args = ["import", "crontab", "crontab", "--timezone", "europe/paris", "--omit", "line 2"];
    let output = dtask(folder.path(), &args).output().expect("the binary runs");
    let [out, printed] =
        [output.stdout, output.stderr].map(|it| String::from_utf8(it).expect("text"));
    assert!(output.status.success(), "{printed}");
    assert!(
        out.contains("\n---\nid: backup\ncron_expr: 30 2 * * *\ntimezone: Europe/Paris\n"),
        "{out}"
    );
    assert!(printed.ends_with("1 of 2 entries is not carried over\n"), "{printed}");
    assert_fails(&["import", "crontab", "-", "--timezone", "Paris"], 2, &["Europe/Paris"]);
    assert_fails(&["import", "dkron", "/etc/hostname"], 2, &["no JSON", "/v1/jobs"]);
}

#[test]
fn completion_without_a_cluster_prints_nothing() {
    for line in ["--server 127.0.0.1:1 task get ", "--config /no/such/file task get ", "nothing"] {
        assert_prints(&["__complete", line], "");
        assert!(run(&["__complete", line]).stderr.is_empty(), "{line}");
    }
}
