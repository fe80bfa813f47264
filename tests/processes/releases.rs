//! The current binary opens the committed data of each earlier release: `tests/releases`.

use anyhow::{Context as _, Result};
use dtask_tests::process::binary;
use dtask_tests::releases::fixture::committed;
use dtask_tests::releases::{
    A33E213, DC315614, E756E8D6, Layout, V0_3_0, V0_4_0, sessions, verify,
};

fn upgrade(release: &str, layout: Layout) -> Result<()> {
    verify::upgrade(release, layout, &committed(release, layout), &binary("dtask"))
        .map_err(|error| error.context(format!("{} of {release}", layout.name())))
}

fn restored_work(release: &str, layout: Layout) -> Result<()> {
    verify::restored_work(release, layout, &committed(release, layout), &binary("dtask"))
}

fn absent_node(release: &'static str) -> Result<()> {
    let archive = committed(release, Layout::ClusterSqlite);
    verify::absent_node(&archive, &binary("dtask")).context(release)
}

#[test]
fn dev_directory_of_a33e213_is_converted() -> Result<()> {
    upgrade(A33E213, Layout::Dev)
}

#[test]
fn dev_directory_of_e756e8d6_opens() -> Result<()> {
    upgrade(E756E8D6, Layout::Dev)
}

#[test]
fn backup_of_e756e8d6_is_restored() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::backup(layout, &committed(E756E8D6, layout), &binary("dtask"))
}

#[test]
fn dev_directory_of_dc315614_opens() -> Result<()> {
    upgrade(DC315614, Layout::Dev)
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
fn backup_of_807a88ed_is_restored_without_history() -> Result<()> {
    let layout = Layout::ClusterSqlite;
    verify::backup(layout, &committed(V0_3_0, layout), &binary("dtask"))
}

#[test]
fn sessions_of_807a88ed_end_at_a_restore() -> Result<()> {
    sessions::restore(&sessions::committed(V0_3_0), &binary("dtask"))
}

#[test]
fn dev_directory_of_e147067b_continues_its_work() -> Result<()> {
    upgrade(V0_4_0, Layout::Dev)
}

#[test]
fn backup_of_e147067b_continues_its_work() -> Result<()> {
    restored_work(V0_4_0, Layout::ClusterSqlite)
}

#[test]
fn sessions_of_e147067b_end_at_a_restore() -> Result<()> {
    sessions::restore(&sessions::committed(V0_4_0), &binary("dtask"))
}

#[test]
fn cluster_of_807a88ed_serves_without_one_node_which_later_catches_up() -> Result<()> {
    absent_node(V0_3_0)
}

#[test]
fn restore_of_a_level_2_backup_keeps_later_durable_tasks_and_calendars() -> Result<()> {
    verify::restored_with_newer_tasks(&committed(DC315614, Layout::ClusterSqlite), &binary("dtask"))
}

#[test]
fn damaged_snapshot_of_a33e213_is_not_converted() -> Result<()> {
    verify::damaged_snapshot(&committed(A33E213, Layout::ClusterSqlite), &binary("dtask"))
}

#[test]
fn interrupted_conversion_is_finished_at_the_next_start() -> Result<()> {
    verify::interrupted_conversion(&committed(A33E213, Layout::ClusterSqlite), &binary("dtask"))
}

#[cfg(feature = "slow")]
mod slow {
    use dtask_tests::releases::{BELOW_FLOOR, RELEASES, V0_4_0_HELD};

    use super::*;

    #[test]
    fn cluster_of_a33e213_is_converted() -> Result<()> {
        upgrade(A33E213, Layout::ClusterSqlite)
    }

    #[test]
    fn cluster_of_e756e8d6_opens() -> Result<()> {
        upgrade(E756E8D6, Layout::ClusterSqlite)
    }

    #[test]
    fn cluster_of_dc315614_opens() -> Result<()> {
        upgrade(DC315614, Layout::ClusterSqlite)
    }

    #[test]
    fn cluster_of_807a88ed_continues_its_work() -> Result<()> {
        upgrade(V0_3_0, Layout::ClusterSqlite)
    }

    #[test]
    fn cluster_that_e147067b_held_at_level_3_continues_its_work() -> Result<()> {
        upgrade(V0_4_0_HELD, Layout::ClusterSqlite)
    }

    #[test]
    fn sessions_of_807a88ed_survive_an_upgrade() -> Result<()> {
        sessions::upgrade(&sessions::committed(V0_3_0), &binary("dtask"))
    }

    #[test]
    fn backup_of_807a88ed_continues_its_work() -> Result<()> {
        restored_work(V0_3_0, Layout::ClusterSqlite)
    }

    #[test]
    fn cluster_of_e147067b_continues_its_work() -> Result<()> {
        upgrade(V0_4_0, Layout::ClusterSqlite)
    }

    #[test]
    fn sessions_of_e147067b_survive_an_upgrade() -> Result<()> {
        sessions::upgrade(&sessions::committed(V0_4_0), &binary("dtask"))
    }

    #[test]
    fn offline_commands_read_old_directories_without_changing_them() -> Result<()> {
        RELEASES.into_iter().try_for_each(|release| {
            verify::offline_commands(&committed(release, Layout::ClusterSqlite), &binary("dtask"))
        })
    }

    #[test]
    fn other_old_clusters_serve_without_one_node_which_later_catches_up() -> Result<()> {
        BELOW_FLOOR.into_iter().filter(|release| *release != V0_3_0).try_for_each(absent_node)
    }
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
        restored_work(V0_3_0, Layout::SinglePostgres)
    }

    #[test]
    fn node_of_e147067b_continues_its_work_on_postgres() -> Result<()> {
        upgrade(V0_4_0, Layout::SinglePostgres)
    }

    #[test]
    fn backup_of_e147067b_continues_its_work_on_postgres() -> Result<()> {
        restored_work(V0_4_0, Layout::SinglePostgres)
    }
}
