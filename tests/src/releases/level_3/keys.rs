//! Unique keys that are taken, and a key of an ordered queue that is blocked.

use std::path::Path;

use anyhow::{Result, ensure};

use super::{Deployment, LONGEST, expect_effects, may_have_expired, until_waiting};

pub(super) fn write(site: &Deployment, dtask: &Path) -> Result<()> {
    site.cli(dtask, "submit --id holder --queue unserved --unique held -- true")?;
    let kept = format!("--unique kept --unique-for {LONGEST}");
    site.cli(dtask, &format!("submit --id keeper --queue flows {kept} --wait -- true"))?;

    // The first task fails once, and keeps its place while it is paused.
    site.cli(dtask, "queue limit ordered --ordered")?;
    submit_ordered(site, dtask, "order-1 --key a --priority 1 --backoff fixed --backoff-base 1d")?;
    until_waiting(site, "order-1", "backoff")?;
    site.cli(dtask, "task pause order-1")?;
    // Without the order, the priorities would reverse the tasks.
    submit_ordered(site, dtask, "order-2 --key a --priority 2")?;
    submit_ordered(site, dtask, "order-3 --key a --priority 3")
}

pub(super) fn finish(site: &Deployment, dtask: &Path) -> Result<()> {
    let holder_after_submit = |id: &str, key: &str| {
        let line = format!("submit --id {id} --queue unserved --unique {key} -- true");
        site.cli(dtask, &line).map(|holder| holder.trim().to_owned())
    };
    ensure!(holder_after_submit("duplicate", "held")? == "holder");
    site.cli(dtask, "task cancel holder")?;
    ensure!(holder_after_submit("successor", "held")? == "successor");
    let keeper = holder_after_submit("too-soon", "kept")?;
    ensure!(keeper == "keeper" || may_have_expired()?, "{keeper} took a key that was kept");

    submit_ordered(site, dtask, "order-4 --key a --priority 4")?;
    submit_ordered(site, dtask, "other-key --key b --priority 0")?;
    site.until_run("other-key", 1, "succeeded")?;
    site.cli(dtask, "task resume order-1")?;
    site.until_run("order-4", 1, "succeeded")?;
    let order = ["order-1", "other-key", "order-1", "order-2", "order-3", "order-4"];
    expect_effects(site, "ordered", &order)
}

fn submit_ordered(site: &Deployment, dtask: &Path, id_and_options: &str) -> Result<()> {
    let line = format!("submit --queue ordered --id {id_and_options} -- sh data/flows.sh ordered");
    site.cli(dtask, &line).map(drop)
}
