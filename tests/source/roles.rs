//! Checks the parser of task ids against the table that the SDKs and the web UI also use.

use dtask_core::spec::role::{Role, root_of};
use dtask_tests::{root, text};

#[test]
fn every_id_of_the_shared_table_has_its_role_and_root() {
    let (_, table) = text(&root().join("sdk/conformance/roles.tsv"));
    let rows: Vec<_> = table.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(rows.len() > 40);
    for row in rows {
        let [id, expected, root, ..] = row.split('\t').collect::<Vec<_>>()[..] else {
            panic!("a column is missing: {row}");
        };
        let role = match Role::of(id) {
            Role::Submitted => "submitted",
            Role::Step(step) => {
                let token = step.run().expect("a step's id has a fencing token");
                assert_eq!(format!("{}~{token}~{}", step.workflow, step.name), id);
                "step"
            }
            Role::Child => "child",
            Role::Compensation => "compensation",
            Role::Hook => "hook",
            Role::Notification => "notification",
        };
        assert_eq!((role, root_of(id)), (expected, root), "{id}");
    }
}
