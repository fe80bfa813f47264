//! Reads the log files of a test cluster's processes.

use super::Cluster;

impl Cluster {
    /// The logs of all starts of node `id`.
    pub fn log_of(&self, id: usize) -> String {
        (0..self.nodes[id - 1].starts)
            .map(|life| self.folder().join(format!("node{id}.{life}.log")))
            .map(|path| std::fs::read_to_string(path).unwrap_or_default())
            .collect()
    }

    /// The log of the latest start of node `id`.
    pub fn latest_log(&self, id: usize) -> String {
        let life = self.nodes[id - 1].starts.saturating_sub(1);
        let path = self.folder().join(format!("node{id}.{life}.log"));
        std::fs::read_to_string(path).unwrap_or_default()
    }

    pub fn logs(&self) -> String {
        let mut text = String::new();
        let mut paths: Vec<_> = std::fs::read_dir(self.folder())
            .map(|entries| entries.flatten().map(|entry| entry.path()).collect())
            .unwrap_or_default();
        paths.sort();
        for path in paths.iter().filter(|path| path.extension().is_some_and(|e| e == "log")) {
            let log = std::fs::read_to_string(path).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(12)..];
            text += &format!("--- {}\n{}\n", path.display(), tail.join("\n"));
        }
        text
    }
}
