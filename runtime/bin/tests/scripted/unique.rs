//! Tests of commands whose submit returns the task that holds its unique key.

use dtask_proto::v1::{self, ExecutionStatus};

use super::{MockNode, MockScript};
use crate::{chunk_at, dtask, execution_with};

/// Runs a command, and returns its exit status, its standard output and its standard error.
fn with_holder(line: &str) -> (Option<i32>, String, String) {
    let failed = v1::Execution { exit_code: Some(42), ..execution_with(ExecutionStatus::Failed) };
    let (node, server) = MockNode::start(MockScript {
        holder: Some("first"),
        last_attempt: Some(failed),
        logs: [vec![chunk_at(0, "out\n", true)]].into(),
        ..MockScript::default()
    });
    let output = dtask(&server, &Vec::from_iter(line.split(' ')));
    assert!(node.script().cancelled.is_empty() && !node.script().was_attached, "{line}");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

const NOTE: &str = "task first has the same type and unique key";

#[test]
fn submit_and_run_report_the_holder_and_wait_for_it() {
    for (line, expected) in [
        ("submit scan --unique a", (Some(0), "first\n")),
        ("run --unique a --detach -- true", (Some(0), "first\n")),
        ("run --unique a -- true", (Some(42), "out\n")),
    ] {
        let (code, printed, notes) = with_holder(line);
        assert_eq!((code, &*printed), expected, "{line}: {notes}");
        assert!(notes.contains(NOTE), "{line}: {notes}");
    }
    let (code, _, notes) = with_holder("submit scan --unique a --wait");
    assert!(code == Some(1) && notes.contains(NOTE) && notes.contains("first failed"), "{notes}");
}

#[test]
fn apply_does_not_report_the_holder_as_created() {
    let file = std::env::temp_dir().join(format!("dtask-unique-{}.yaml", std::process::id()));
    std::fs::write(&file, "id: nobody\ntype: scan\nunique: a\n").expect("a file");
    let (_, printed, _) = with_holder(&format!("apply -f {}", file.display()));
    std::fs::remove_file(file).expect("the file exists");
    assert!(printed.starts_with("! nobody") && printed.contains(NOTE), "{printed}");
}
