//! Tests of `dtask import crontab`, from the input text to the task file and the notes.

use std::collections::BTreeSet;

use super::*;
use crate::files::{SourceFile, read};
use crate::import::report::Imported;

fn options() -> Options<'static> {
    Options { timezone: "Europe/Paris", ..Options::default() }
}

#[track_caller]
fn run(crontab: &str) -> Imported {
    Imported::new(import(crontab, &options()))
}

fn commands(imported: &Imported) -> Vec<&str> {
    imported.tasks.iter().filter_map(|task| task["payload"]["argv"][2].as_str()).collect()
}

#[test]
fn entry_becomes_a_task_with_the_behavior_of_cron() {
    let imported = run("# Every weekday\n30  2 * * 1-5\t/opt/backup.sh --all\n");
    let expected = "\n---\n# Every weekday\nid: backup-4926dc20\ncron_expr: 30 2 * * 1-5\n\
                    timezone: Europe/Paris\nmisfire: skip\noverlap: allow\ntype: exec\n\
                    payload:\n  argv:\n  - /bin/sh\n  - -c\n  - /opt/backup.sh --all\n  \
                    env:\n    SHELL: /bin/sh\ndelivery: at_most_once\n";
    assert!(imported.file.ends_with(expected), "{}", imported.file);
    imported.assert_reports(&[
        "misfire: skip",
        "notify: {missed: URL}",
        "read 1 entry, wrote 1 task",
    ]);
}

#[test]
fn variables_apply_to_the_entries_below_them() {
    let imported =
        run("MAILTO = \"ops@example.com\"\nSHELL=/bin/bash\nA='1 2'\nTZ=UTC\n@daily ./one\n\
         CRON_TZ=Asia/Tokyo\nMAILTO=\"\"\nHOME=/srv\nRANDOM_DELAY=5\n0 9 * * * X=1 ./two\n");
    let [one, two] = &imported.tasks[..] else { panic!("{}", imported.file) };
    let env = json!({"SHELL": "/bin/bash", "A": "1 2", "TZ": "UTC"});
    assert_eq!(one["payload"], json!({"argv": ["/bin/bash", "-c", "./one"], "env": env}));
    assert_eq!(one["timezone"], "Europe/Paris");
    assert_eq!((&two["timezone"], &two["jitter"]), (&json!("Asia/Tokyo"), &json!("5m")));
    assert_eq!(two["payload"]["cwd"], "/srv");
    assert_eq!(imported.file.matches("ops@example.com").count(), 1);
    imported.assert_reports(&["MAILTO=ops@", "Ubuntu ignores CRON_TZ", "TZ=UTC applies only"]);
}

#[test]
fn percent_sign_starts_the_input() {
    let imported = run("0 0 * * * mail -s $(date +\\%F) bob%Hi,%all \\% well.%%\n1 1 * * * ./b%x");
    assert_eq!(commands(&imported), ["mail -s $(date +%F) bob", "./b"]);
    assert_eq!(imported.tasks[0]["payload"]["stdin"], "Hi,\nall % well.\n\n");
    assert_eq!(imported.tasks[1]["payload"]["stdin"], "x\n");
}

#[test]
fn user_of_a_system_crontab_is_not_part_of_the_command() {
    let imported = run("*/5 * * * *\twww-data\t/bin/echo poll\n0 1 * * * mail -n /opt/flush\n");
    assert_eq!(commands(&imported), ["/bin/echo poll", "/opt/flush"]);
    imported.assert_reports(&["--system", "the user www-data is not carried over"]);

    let ambiguous = "0 1 * * * deploy /opt/sync\n";
    let possible_user = |text| import(text, &options()).expect("valid").losses.possible_user;
    assert_eq!(possible_user(ambiguous).as_deref(), Some("deploy"));
    let system = Imported::new(import(ambiguous, &Options { system: Some(true), ..options() }));
    assert_eq!(commands(&system), ["/opt/sync"]);

    let mixed = run("0 1 * * * root /opt/a\n0 2 * * * /opt/b --all\n0 3 * * * php c.php\n");
    assert_eq!(commands(&mixed), ["/opt/a", "/opt/b --all", "php c.php"]);

    let personal = run("0 1 * * * root /opt/a\n0 2 * * * cd /a && ./b\n0 3 * * * php artisan x\n");
    assert_eq!(commands(&personal), ["/opt/a", "cd /a && ./b", "php artisan x"]);
    assert_eq!(possible_user("0 1 * * * mysql /usr/bin/mysqldump x\n").as_deref(), Some("mysql"));
    assert_eq!(possible_user("0 3 * * * php artisan x\n"), None);

    for (path, expected) in [("/etc/crontab", true), ("cron.d/shop", true), ("crontab", false)] {
        assert_eq!(is_system_path(Path::new(path)), expected, "{path}");
    }
}

#[test]
fn cron_options_are_not_part_of_the_command() {
    let imported = run("0 1 * * * -n /bin/echo quiet\n0 2 * * * -q -s ./b\n0 3 * * * -x ./c\n");
    assert_eq!(commands(&imported), ["/bin/echo quiet", "./b"]);
    assert_eq!(imported.tasks[1]["overlap"], Value::Null);
    imported.assert_reports(&["the option -n", "the option -q", "line 3: not carried over"]);
}

#[test]
fn schedules_with_more_than_five_fields_are_not_carried_over() {
    let imported =
        run("30 0 9 * * * * /bin/echo nine\n0 0 9 * * MON-FRI ./a\n0 9 * * * 2031 ./b\n\
         0 0 9 1 * ? ./c\n0 9 * * * 7z a x\n");
    assert_eq!(commands(&imported), ["7z a x"]);
    imported
        .assert_reports(&["line 1, line 2, line 3, line 4: not carried over", "4 of 5 entries"]);
}

#[test]
fn long_steps_and_random_ranges_are_carried_over() {
    let imported = run("*/60 * * * * ./a\n0 */24 * * * ./b\n10~12 3 * * * ./c\n");
    assert_eq!(imported.tasks[0]["cron_expr"], "0 * * * *");
    assert_eq!(imported.tasks[1]["cron_expr"], "0 0 * * *");
    let random = imported.tasks[2]["cron_expr"].as_str().expect("an expression");
    assert!(["10 3 * * *", "11 3 * * *", "12 3 * * *"].contains(&random), "{random}");
}

#[test]
fn entry_that_is_left_out_stays_as_a_comment_and_is_reported() {
    let imported =
        run("@reboot /opt/warm-up\n61 * * * * ./a\n* * *\n0 0 * * * %x\n1 2 * * * ./ok\n");
    assert_eq!(commands(&imported), ["./ok"]);
    assert!(imported.file.contains("\n#   @reboot /opt/warm-up\n"), "{}", imported.file);
    imported.assert_reports(&["line 1: not carried over", "61 is above 59", "4 of 5 entries"]);
}

#[test]
fn input_that_is_not_a_crontab_is_an_error() {
    for text in ["no crontab for ann", r#"{"error":"x"}"#, "403 Forbidden: ask your admin first"] {
        let failure = import(text, &options()).expect_err(text);
        assert!(failure.message.contains("not a crontab"), "{failure}");
    }
    assert_eq!(run("# nothing yet\nA=1\n").stderr, "read 0 entries, wrote 0 tasks");
}

#[test]
fn encodings_and_line_endings_do_not_change_the_result() {
    let text = "SHELL=/bin/bash\n# caf\u{e9}\n0 1 * * * ./one\n0 2 * * * ./two\n";
    let expected = run(text).file;
    let marked = format!("\u{feff}{text}");
    for bytes in [
        marked.clone().into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', "\r\n").into_bytes(),
        text.replace('\n', "\r").into_bytes(),
    ] {
        assert_eq!(run(&crate::files::input::decode(&bytes).expect("text")).file, expected);
    }
    assert!(import("A=1\r0 1 * * * ./one\n", &options()).is_err());
}

#[test]
fn redirection_that_dash_runs_in_the_background_is_noted() {
    let imported = run("0 4 * * * ./a &> /dev/null\n0 5 * * * ./b > /dev/null 2>&1 &\n");
    imported.assert_reports(&[&format!("note: {}: where /bin/sh is dash", imported.ids()[0])]);
}

#[test]
fn secrets_are_reported_without_their_values() {
    let imported =
        run("DATABASE_URL=postgres://app:s3cret@db/shop\n0 1 * * * mysqldump -ps3cret shop\n\
         @reboot TOKEN=s3cret ./a\n");
    imported.assert_reports(&[
        "the variable DATABASE_URL seems to contain a secret",
        "the command seems",
        "line 3: a comment seems",
    ]);
    assert!(!imported.stderr.contains("s3cret"), "{}", imported.stderr);
}

#[test]
fn id_does_not_depend_on_other_entries_or_the_schedule() {
    let purge = "cd /srv/shop && python3 manage.py purge_accounts";
    let alone = run(&format!("0 2 * * * {purge}\n"));
    assert_eq!(alone.ids(), ["purge_accounts"]);
    let edited =
        run(&format!("A=1\n0 0 * * * ./manage.py warm_cache\n0 3 * * * {purge} > /dev/null\n"));
    assert_eq!(edited.ids(), ["warm_cache", "purge_accounts"]);

    // An entry with further arguments has a hash from the start, so a similar entry cannot displace it.
    let prod = "0 1 * * * /opt/backup.sh --db prod\n";
    let staging = "0 2 * * * /opt/backup.sh --db staging\n";
    let both = run(&format!("{staging}{prod}"));
    assert_eq!(both.ids(), [run(staging).ids()[0], run(prod).ids()[0]]);

    // Entries with one name are told apart by their commands, and neither takes the bare name.
    let other_site = "0 2 * * * cd /srv/blog && python3 manage.py purge_accounts\n";
    let two = run(&format!("0 2 * * * {purge}\n{other_site}"));
    let three = run(&format!("{other_site}0 1 * * * {purge} --dry-run\n0 3 * * * {purge}\n"));
    assert_eq!(two.ids(), [three.ids()[2], three.ids()[0]]);
    assert!(two.ids().iter().all(|id| id.starts_with("purge_accounts-")), "{:?}", two.ids());
    two.assert_reports(&["another job is also named purge_accounts"]);
}

#[test]
fn entries_with_the_same_command_keep_their_ids_in_any_order() {
    let forward = run("0 1 * * * ./a\n0 2 * * * ./a\n");
    let backward = run("0 3 * * * ./a\n0 2 * * * ./a\n0 1 * * * ./a\n");
    assert_eq!(forward.ids(), [backward.ids()[2], backward.ids()[1]]);
    let copies = run(&"0 1 * * * ./a\n".repeat(200));
    assert_eq!(copies.ids().into_iter().collect::<BTreeSet<_>>().len(), 200);
}

#[test]
fn comment_and_prefix_set_ids() {
    let crontab =
        "# dtask-id: nightly\n0 1 * * * ./a\n0 2 * * * ./b\n# dtask-id: nightly\n@daily ./c\n";
    let imported = Imported::new(import(crontab, &Options { prefix: "web1-", ..options() }));
    assert!(matches!(imported.ids()[..], ["nightly", id] if id == "web1-b"));
    imported
        .assert_reports(&["line 5: not carried over: an earlier entry also has the id nightly"]);
}

#[test]
fn ids_of_an_earlier_import_are_kept() {
    let task = |id, hour, command| {
        format!(
            "- {{id: {id}, cron_expr: 0 {hour} * * *, type: exec, payload: {{argv: [sh, -c, {command}]}}}}\n"
        )
    };
    let text = task("manage", 1, "./manage send")
        + &task("manage-2", 2, "./manage purge")
        + &task("manage-3", 3, "./manage purge")
        + &task("gone", 4, "./gone");
    let previous = read::tasks(&[SourceFile { name: "old.yaml".to_owned(), text }]).expect("tasks");
    let crontab = "0 0 * * * ./manage warm\n0 3 * * * ./manage purge\n0 2 * * * ./manage purge\n\
                   0 9 * * * ./manage send\n";
    let imported = Imported::new(import(crontab, &Options { previous: &previous, ..options() }));
    assert_eq!(imported.ids()[0], "warm");
    assert_eq!(imported.ids()[1..], ["manage-3", "manage-2", "manage"]);
    imported.assert_reports(&["prune them: gone"]);
}

#[test]
fn output_that_apply_would_refuse_as_too_large_is_an_error() {
    let crontab = format!("A={}\n{}", "x".repeat(900_000), "@daily ./a\n".repeat(1_000));
    let failure = import(&crontab, &options()).expect_err("900 MB of output");
    assert!(failure.message.contains("16 MiB"), "{failure}");
}
