//! Reads the memory limit of this process's control group (cgroup v1 or v2), and its memory use.
//!
//! The machine's memory is the limit unless a cgroup has a lower one. On a system without `/proc`
//! the files are missing, so there is no limit.

use std::fs;
use std::path::{Path, PathBuf};

/// cgroup v1 reports "no limit" as a number just below 2^63.
const UNLIMITED: u64 = 1 << 62;

/// Where one cgroup version keeps its memory accounting.
#[derive(Debug)]
struct Version {
    /// The conventional mount point.
    mount: &'static str,
    /// The controller's name in `/proc/self/cgroup`, which is empty for v2.
    controller: &'static str,
    limit_file: &'static str,
    /// The keys of `memory.stat` that count memory which the kernel cannot reclaim without swap.
    unreclaimable: &'static [&'static str],
}

const VERSIONS: [Version; 2] = [
    Version {
        mount: "sys/fs/cgroup",
        controller: "",
        limit_file: "memory.max",
        unreclaimable: &["anon", "shmem", "sock"],
    },
    Version {
        mount: "sys/fs/cgroup/memory",
        controller: "memory",
        limit_file: "memory.limit_in_bytes",
        unreclaimable: &["total_rss", "total_shmem"],
    },
];

/// The lowest memory limit among this process's cgroup, its ancestors and the machine.
#[derive(Debug)]
pub(super) struct Cgroup {
    /// The limit in bytes.
    pub(super) limit: u64,
    /// The cgroup that has this limit, or `None` for the machine.
    group: Option<(PathBuf, &'static Version)>,
}

impl Cgroup {
    /// Finds the cgroup in the file system at `root`. Returns `None` if there is no limit.
    pub(super) fn find(root: &Path) -> Option<Self> {
        let memberships = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
        let limited = VERSIONS.iter().flat_map(|version| {
            // A container may see its own cgroup at the mount point while `/proc/self/cgroup` has
            // the host's path. The walk up to the mount point covers that case too.
            let own = version.path_in(&memberships).into_iter().flat_map(Path::ancestors);
            own.filter_map(move |path| {
                let directory = root.join(version.mount).join(path);
                let limit = fs::read_to_string(directory.join(version.limit_file)).ok()?;
                let limit = limit.trim().parse().ok().filter(|it| (1..UNLIMITED).contains(it))?;
                Some(Self { limit, group: Some((directory, version)) })
            })
        });
        let limit = sum(&root.join("proc/meminfo"), &["MemTotal:"]) << 10;
        let machine = (limit > 0).then_some(Self { limit, group: None });
        limited.chain(machine).min_by_key(|cgroup| cgroup.limit)
    }

    /// The bytes that all processes of the cgroup use, without the page cache. It is 0 for the
    /// machine, where unrelated programs must not make a small node refuse work.
    pub(super) fn used(&self) -> u64 {
        let Some((directory, version)) = &self.group else { return 0 };
        sum(&directory.join("memory.stat"), version.unreclaimable)
    }
}

impl Version {
    /// This process's cgroup, relative to the mount point.
    fn path_in<'a>(&self, memberships: &'a str) -> Option<&'a Path> {
        memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let matches = controllers.split(',').any(|name| name == self.controller);
            matches.then(|| Path::new(path.trim_start_matches('/')))
        })
    }
}

/// The bytes of anonymous memory that this process holds, in RAM or in swap.
pub(super) fn process_memory(root: &Path) -> u64 {
    sum(&root.join("proc/self/status"), &["RssAnon:", "VmSwap:"]) << 10
}

/// Adds up the values of `keys` in a file of `KEY VALUE` lines.
fn sum(file: &Path, keys: &[&str]) -> u64 {
    let text = fs::read_to_string(file).unwrap_or_default();
    let value = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|key| keys.contains(key))?;
        words.next()?.parse::<u64>().ok()
    };
    text.lines().filter_map(value).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit and the use that are found among these files.
    fn found(files: &[(&str, &str)]) -> Option<(u64, u64)> {
        let root = tempfile::tempdir().expect("a temporary directory");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("it is created");
            fs::write(path, text).expect("it is written");
        }
        Cgroup::find(root.path()).map(|cgroup| (cgroup.limit, cgroup.used()))
    }

    #[test]
    fn v2_limit_is_the_lowest_among_ancestors_and_page_cache_is_not_counted() {
        let files = [
            ("proc/self/cgroup", "0::/pods/pod/container\n"),
            ("sys/fs/cgroup/pods/memory.max", "9000\n"),
            ("sys/fs/cgroup/pods/pod/memory.max", "1000\n"),
            ("sys/fs/cgroup/pods/pod/memory.stat", "anon 300\nfile 600\nshmem 20\nanon_thp 7\n"),
            ("sys/fs/cgroup/pods/pod/container/memory.max", "max\n"),
        ];
        assert_eq!(found(&files), Some((1000, 320)));
    }

    #[test]
    fn v1_limit_is_found_at_the_mount_point_of_a_container() {
        let files = [
            ("proc/self/cgroup", "5:cpu,cpuacct:/other\n4:memory:/docker/abc\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000\n"),
            ("sys/fs/cgroup/memory/memory.stat", "rss 1\ntotal_cache 900\ntotal_rss 400\n"),
        ];
        assert_eq!(found(&files), Some((2000, 400)));
    }

    #[test]
    fn memory_of_the_machine_is_the_limit_unless_a_cgroup_has_less() {
        let machine = ("proc/meminfo", "MemTotal:  4 kB\nMemFree:  1 kB\n");
        assert_eq!(found(&[machine]), Some((4096, 0)));
        for (max, limit) in [("max", 4096), ("9000", 4096), ("1000", 1000)] {
            let files =
                [machine, ("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", max)];
            assert_eq!(found(&files), Some((limit, 0)), "{max}");
        }
    }

    #[test]
    fn unlimited_and_missing_cgroups_have_no_limit() {
        assert_eq!(found(&[]), None);
        let v2 = [("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "max\n")];
        assert_eq!(found(&v2), None);
        let v1 = [
            ("proc/self/cgroup", "4:memory:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(found(&v1), None);
    }
}
