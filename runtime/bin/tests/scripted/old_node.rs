//! Tests against a node of version 0.2.0, which ignores `one_off` and the fields of level 3.

use dtask_proto::v1;

use super::{MockNode, MockScript};
use crate::dtask;

#[test]
fn one_off_filter_that_a_node_ignores_changes_nothing() {
    for line in ["queue purge mail", "task delete --one-off", "task cancel a b --one-off"] {
        let bulk_replies = [v1::ActOnTasksResponse { count: 9, ..Default::default() }].into();
        let (node, server) = MockNode::start(MockScript { bulk_replies, ..MockScript::default() });
        let output = dtask(&server, &Vec::from_iter(line.split(' ').chain(["--yes"])));
        assert!(String::from_utf8_lossy(&output.stderr).contains("0.2.0"), "{output:?}");
        assert_eq!(output.status.code(), Some(4));
        assert!(node.script().bulk_requests.iter().all(|request| request.dry_run), "{line}");
    }
}

#[test]
fn search_filter_that_a_node_ignores_selects_nothing() {
    let (node, server) = MockNode::start(MockScript {
        bulk_replies: [v1::ActOnTasksResponse::default(), v1::ActOnTasksResponse::default()].into(),
        ..MockScript::default()
    });
    for line in ["task list --error declined", "task list --count"] {
        let output = dtask(&server, &Vec::from_iter(line.split(' ')));
        assert!(String::from_utf8_lossy(&output.stderr).contains("0.2.0"), "{output:?}");
        assert_eq!((output.status.code(), &*output.stdout), (Some(4), &b""[..]));
    }
    for line in [
        "task retry --queue pay --exit-code 0 --yes",
        "task delete --all --rate 5 --yes",
        "task delete --all --error declined --yes",
        "task delete a b --error declined --yes",
    ] {
        dtask(&server, &Vec::from_iter(line.split(' ')));
    }
    // The node knows only these fields, and refuses a request without any of them.
    let selects = |it: &v1::ActOnTasksRequest| it.filter.is_some() || it.all || !it.ids.is_empty();
    assert_eq!(Vec::from_iter(node.script().bulk_requests.iter().map(selects)), [false, false]);
}

#[test]
fn field_that_a_node_would_ignore_asks_for_an_upgrade() {
    let file = std::env::temp_dir().join(format!("dtask-old-node-{}.yaml", std::process::id()));
    std::fs::write(&file, "id: nobody\ntype: scan\non_failure: alert\n").expect("a file");
    for (line, code) in [
        ("submit scan --unique a", 4),
        ("run --lost-retries 1 -- true", 125),
        ("task update a --on-finish record", 4),
        (&format!("apply -f {}", file.display()), 1),
    ] {
        let task = r#"{"id":"a","type":"scan","queue":"default","timeout":"1h","timezone":"UTC",
            "backoff_base":"1s","backoff_max":"1m"}"#;
        let task = Some(serde_json::from_str(task).expect("a task"));
        let (node, server) =
            MockNode::start(MockScript { is_old: true, task, ..MockScript::default() });
        let output = dtask(&server, &Vec::from_iter(line.split(' ')));
        let text =
            String::from_utf8_lossy(&[&*output.stdout, &output.stderr].concat()).into_owned();
        assert!(text.contains("upgrade the cluster") && !text.contains("needs_dtask"), "{text}");
        assert_eq!(output.status.code(), Some(code), "{line}");
        assert!(node.script().submitted.is_empty() && node.script().updated.is_empty(), "{line}");
        assert!(dtask(&server, &["submit", "scan"]).status.success());
    }
    std::fs::remove_file(file).expect("the file exists");
}
