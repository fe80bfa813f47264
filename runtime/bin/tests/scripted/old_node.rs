//! Tests of bulk operations against a node of version 0.2.0, which ignores `one_off`.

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
