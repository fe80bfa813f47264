//! The output of `dtask task list --count`.

use dtask_proto::v1;

use crate::failure::Failure;
use crate::show::out::{self, Printer, table};

pub(super) fn show(out: &Printer, page: &v1::ListTasksResponse) -> Result<(), Failure> {
    out.check_complete(page.partial, false)?;
    out.show(page, |page| counts_table(&page.counts))?;
    if page.stopped && out.is_table() {
        out::note("note: counting stopped at its time limit; add filters such as --status");
    }
    Ok(())
}

fn counts_table(counts: &[v1::StatusCount]) -> String {
    let row = |name: &str, count: u64, exact: bool| {
        [name.to_owned(), if exact { count.to_string() } else { format!("at least {count}") }]
    };
    let name = |it: &v1::StatusCount| it.status().as_str_name().to_lowercase();
    let rows = counts.iter().filter(|it| it.count > 0 || !it.exact);
    let rows = rows.map(|it| row(name(it).trim_start_matches("task_status_"), it.count, it.exact));
    let total = counts.iter().map(|it| it.count).sum();
    table(["STATUS", "TASKS"], rows.chain([row("total", total, counts.iter().all(|it| it.exact))]))
}
