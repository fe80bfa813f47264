//! Keeps the `--log` filters of earlier releases working, which name the modules of the former
//! crates `dtask_runtime` and `dtask_process`.

use tracing_subscriber::filter::{LevelFilter, Targets};

/// Each former module, and a module that contains its code today.
const ALIASES: &[(&str, &str)] = &[
    ("dtask_process::dev", "dtask_server::dev"),
    ("dtask_process::http", "dtask_server::http"),
    ("dtask_process::serve", "dtask_server::serve"),
    ("dtask_process::serve::door", "dtask_server::serve::auth"),
    ("dtask_process::serve::life", "dtask_server::serve::lifecycle"),
    ("dtask_process::work", "dtask_worker"),
    ("dtask_process::work::folder", "dtask_worker::builtin::attempt_dir"),
    ("dtask_process::work::watchdog", "dtask_worker::builtin::watchdog"),
    ("dtask_runtime::calls", "dtask_server::service"),
    ("dtask_runtime::grpc", "dtask_server::grpc"),
    ("dtask_runtime::grpc::port", "dtask_server::edge::listener"),
    ("dtask_runtime::history", "dtask_server::history"),
    ("dtask_runtime::history", "dtask_history"),
    ("dtask_runtime::history::thread", "dtask_server::history::thread"),
    ("dtask_runtime::host", "dtask_server::host"),
    ("dtask_runtime::log_store", "dtask_server::storage"),
    ("dtask_runtime::room", "dtask_server::edge::connections"),
    ("dtask_runtime::room::calls", "dtask_server::edge::connections::request"),
    ("dtask_runtime::room::guarded", "dtask_server::edge::connections::accept"),
    ("dtask_runtime::room::shares", "dtask_server::edge::connections::quotas"),
    // Release a33e213 had only one crate.
    ("dtask_runtime::http", "dtask_server::http"),
    ("dtask_runtime::serve", "dtask_server::serve"),
    ("dtask_runtime::serve::calls", "dtask_server::service"),
    ("dtask_runtime::serve::dev", "dtask_server::dev"),
    ("dtask_runtime::serve::peers", "dtask_server::host::peers"),
    ("dtask_runtime::serve::services", "dtask_server::grpc"),
    ("dtask_runtime::serve::status", "dtask_server::host::status"),
    ("dtask_runtime::work", "dtask_worker"),
];

/// Adds today's modules for every former one that the filter names.
pub(super) fn expand(filter: Targets) -> Targets {
    let is_former =
        |target: &str| target.starts_with("dtask_runtime") || target.starts_with("dtask_process");
    let mut former: Vec<_> = filter.iter().filter(|(target, _)| is_former(target)).collect();
    // A later level replaces an earlier one, so the most specific module must come last.
    former.sort_by_key(|(target, _)| target.len());
    let mut levels: Vec<(String, LevelFilter)> = Vec::new();
    let mut set = |module: &str, level| {
        levels.retain(|(other, _)| !other.starts_with(module));
        levels.push((module.to_owned(), level));
    };
    for (target, level) in former {
        let inside = ALIASES.iter().filter(|(old, _)| old.starts_with(target));
        inside.for_each(|(_, new)| set(new, level));
        // The table is sorted within each module, so the last match is the closest parent.
        if let Some((old, new)) = ALIASES.iter().rfind(|(old, _)| target.starts_with(old)) {
            set(&format!("{new}{}", &target[old.len()..]), level);
        }
    }
    // A module that the filter names by today's name keeps its level throughout.
    levels.retain(|(module, _)| !filter.iter().any(|(target, _)| module.starts_with(target)));
    let default = filter.default_level();
    let expanded = Targets::new().with_targets(levels).with_targets(filter);
    match default {
        Some(level) => expanded.with_default(level),
        None => expanded,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn has_debug(filter: &str, module: &str) -> bool {
        let debug = LevelFilter::DEBUG.into_level().expect("it is a level");
        expand(filter.parse().expect("the filter is valid")).would_enable(module, &debug)
    }

    #[test]
    fn former_modules_select_the_same_code() {
        for (filter, module, expected) in [
            ("info,dtask_runtime=debug", "dtask_server::service::forward", true),
            ("info,dtask_runtime=debug", "h2::codec", false),
            ("dtask_runtime::history::postgres=debug", "dtask_history::postgres::pool", true),
            ("dtask_process=debug", "dtask_worker::session", true),
            ("dtask_process=debug", "dtask_server::history::thread", false),
            ("dtask_runtime::host::peers=debug", "dtask_server::host::peers", true),
            ("dtask_runtime::host::peers=debug", "dtask_server::host::status", false),
            ("dtask_runtime::host=warn,dtask_runtime=debug", "dtask_server::host::peers", false),
            ("dtask_runtime=debug,dtask_server::host=warn", "dtask_server::host::peers", false),
            ("debug,dtask_runtime=warn", "dtask_server::storage::thread", false),
            ("debug,dtask_runtime=warn", "h2::codec", true),
        ] {
            assert_eq!(has_debug(filter, module), expected, "{filter} for {module}");
        }
    }

    #[test]
    fn every_alias_names_a_module_that_exists() {
        for (_, module) in ALIASES {
            let path = module.trim_start_matches("dtask_").replacen("::", "/src/", 1);
            let path =
                Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{module}");
        }
    }
}
