//! The current binary opens the committed data of each earlier release: `tests/releases`.

use anyhow::Result;
use dtask_tests::process::binary;
use dtask_tests::releases::fixture::committed;
use dtask_tests::releases::{
    A33E213, DC315614, E756E8D6, Layout, RELEASES, V0_3_0, sessions, verify,
};

fn upgrade(release: &str, layout: Layout) -> Result<()> {
    verify::upgrade(release, layout, &committed(release, layout), &binary("dtask"))
        .map_err(|error| error.context(format!("{} of {release}", layout.name())))
}

fn upgrade_on_sqlite(release: &str) -> Result<()> {
    upgrade(release, Layout::Dev)?;
    upgrade(release, Layout::ClusterSqlite)
}

#[test]
fn data_of_a33e213_is_converted() -> Result<()> {
    upgrade_on_sqlite(A33E213)
}

#[test]
fn data_of_e756e8d6_opens() -> Result<()> {
    upgrade_on_sqlite(E756E8D6)
}

#[test]
fn backup_of_e756e8d6_is_restored() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::backup(layout, &committed(E756E8D6, layout), &binary("dtask"))
}

#[test]
fn data_of_dc315614_opens() -> Result<()> {
    upgrade_on_sqlite(DC315614)
}

#[test]
fn backup_of_dc315614_is_restored() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::backup(layout, &committed(DC315614, layout), &binary("dtask"))
}

#[test]
fn dev_directory_of_807a88ed_continues_its_work() -> Result<()> {
    upgrade(V0_3_0, Layout::Dev)
}

#[test]
fn cluster_of_807a88ed_continues_its_work() -> Result<()> {
    upgrade(V0_3_0, Layout::ClusterSqlite)
}

#[test]
fn backup_of_807a88ed_is_restored_without_history() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::backup(layout, &committed(V0_3_0, layout), &binary("dtask"))
}

#[test]
fn backup_of_807a88ed_continues_its_work() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::restored_work(layout, &committed(V0_3_0, layout), &binary("dtask"))
}

#[test]
fn sessions_of_807a88ed_survive_an_upgrade() -> Result<()> {
    sessions::upgrade(&sessions::committed(V0_3_0), &binary("dtask"))
}

#[test]
fn sessions_of_807a88ed_end_at_a_restore() -> Result<()> {
    sessions::restore(&sessions::committed(V0_3_0), &binary("dtask"))
}

#[test]
fn offline_commands_read_old_directories_without_changing_them() -> Result<()> {
    RELEASES.into_iter().try_for_each(|release| {
        verify::offline_commands(&committed(release, Layout::ClusterSqlite), &binary("dtask"))
    })
}

#[test]
fn damaged_snapshot_of_a33e213_is_not_converted() -> Result<()> {
    verify::damaged_snapshot(&committed(A33E213, Layout::ClusterSqlite), &binary("dtask"))
}

#[test]
fn interrupted_conversion_is_finished_at_the_next_start() -> Result<()> {
    verify::interrupted_conversion(&committed(A33E213, Layout::ClusterSqlite), &binary("dtask"))
}

#[cfg(feature = "services")]
mod services {
    use super::*;

    #[test]
    fn data_of_releases_before_807a88ed_opens_on_postgres() -> Result<()> {
        [A33E213, E756E8D6, DC315614]
            .into_iter()
            .try_for_each(|release| upgrade(release, Layout::SinglePostgres))
    }

    #[test]
    fn node_of_807a88ed_continues_its_work_on_postgres() -> Result<()> {
        upgrade(V0_3_0, Layout::SinglePostgres)
    }

    #[test]
    fn backup_of_807a88ed_continues_its_work_on_postgres() -> Result<()> {
        let layout = Layout::SinglePostgres;
        verify::restored_work(layout, &committed(V0_3_0, layout), &binary("dtask"))
    }
}
