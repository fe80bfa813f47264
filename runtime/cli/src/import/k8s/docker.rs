//! Builds the `docker run` command for a container, with the meaning that Kubernetes gives to
//! `command` and `args`.

/// The note for every container that is imported in this way.
pub(super) const NOTE: &str = "the container runs with `docker run`, so the worker needs Docker and \
    access to the image. A container that ignores SIGTERM keeps running after its attempt is stopped";

/// The parts of a container that Docker can reproduce.
#[derive(Debug)]
pub(super) struct DockerRun<'a> {
    pub image: &'a str,
    pub directory: &'a str,
    /// Whether the first word replaces the entrypoint of the image.
    pub has_command: bool,
}

impl DockerRun<'_> {
    /// `words` are `command` and `args`. A variable is `NAME=VALUE`, or the `NAME` of one to pass on.
    pub(super) fn argv(&self, variables: Vec<String>, words: Vec<String>) -> Vec<String> {
        let mut argv = ["docker", "run", "--rm"].map(String::from).to_vec();
        argv.extend(variables.into_iter().flat_map(|variable| ["--env".to_owned(), variable]));
        if !self.directory.is_empty() {
            argv.extend(["--workdir".to_owned(), self.directory.to_owned()]);
        }
        let mut words = words.into_iter();
        if self.has_command {
            argv.extend(["--entrypoint".to_owned()].into_iter().chain(words.next()));
        }
        argv.push(self.image.to_owned());
        argv.extend(words);
        argv
    }
}
