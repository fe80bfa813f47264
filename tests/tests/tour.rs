//! Every command that the README, the reference and the pages on schedules print runs as printed,
//! against `dtask dev`; then a restart finds what was waiting.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::{binary, dtask};
use dtask_tests::root;

/// The pages whose commands run, in this order.
const PAGES: [&str; 4] = ["README.md", "docs/reference/task.md", "docs/guides/schedules.md", "docs/guides/config-as-code.md"];

/// The lines after `$ ` in the pages' console blocks, but for the two commands themselves.
fn tour() -> Result<Vec<String>> {
    let pages = PAGES.map(|page| std::fs::read_to_string(root().join(page)));
    let pages = pages.into_iter().collect::<std::io::Result<Vec<_>>>()?;
    let lines = pages.iter().flat_map(|page| page.lines());
    let commands = lines.filter_map(|line| line.strip_prefix("$ "));
    Ok(commands.filter(|line| !line.starts_with("cargo ")).map(str::to_owned).collect())
}

/// Writes the files that the page about git shows, each under the name in its first line.
fn write_files(folder: &Path) -> Result<()> {
    let page = std::fs::read_to_string(root().join("docs/guides/config-as-code.md"))?;
    for block in page.split("\n```yaml\n# ").skip(1) {
        let (name, text) = block.split_once('\n').context("a name")?;
        let path = folder.join(name);
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        std::fs::write(path, text.split("```").next().unwrap_or_default())?;
    }
    Ok(())
}

/// `dtask dev`, interrupted when dropped.
struct Dev {
    child: Child,
    said: std::sync::mpsc::Receiver<String>,
}

impl Dev {
    fn start(folder: &Path) -> Result<Self> {
        let mut child = dtask()
            .arg("dev")
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let (sender, said) = std::sync::mpsc::channel();
        let out = BufReader::new(child.stdout.take().context("a pipe")?);
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                println!("dev: {line}");
                // The test may have stopped listening; the pipe is read to its end all the same.
                let _ = sender.send(line);
            }
        });
        Ok(Self { child, said })
    }

    fn until(&self, word: &str, within: Duration) -> Result<()> {
        let deadline = Instant::now() + within;
        while let Ok(line) = self.said.recv_timeout(deadline - Instant::now().min(deadline)) {
            if line.contains(word) {
                return Ok(());
            }
        }
        anyhow::bail!("dtask dev did not say `{word}` within {within:?}")
    }

    fn interrupt(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        let status = self.child.wait()?;
        ensure!(status.success(), "Ctrl-C ended dtask dev with {status}");
        Ok(begin.elapsed())
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn shell(within: &Path, line: &str) -> Result<std::process::Output> {
    let folder = binary("dtask").parent().context("a folder")?.display().to_string();
    let path = format!("{folder}:{}", std::env::var("PATH")?);
    let output =
        Command::new("sh").args(["-c", line]).env("PATH", path).current_dir(within).output()?;
    println!("$ {line}\n{}", String::from_utf8_lossy(&output.stdout));
    Ok(output)
}

#[test]
fn every_command_of_the_readme_runs_as_printed() -> Result<()> {
    let lines = tour()?;
    ensure!(lines.len() > 15, "the tour has only {} commands", lines.len());
    let folder = tempfile::tempdir()?;
    write_files(folder.path())?;
    let shell = |line: &str| shell(folder.path(), line);
    let mut dev = Dev::start(folder.path())?;
    dev.until("7180", Duration::from_secs(20))?;
    for line in &lines {
        let output = shell(line)?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "`{line}` ended with {}: {said}", output.status);
    }
    ensure!(shell("dtask submit --id later --in 1h -- date")?.status.success());
    let took = dev.interrupt()?;
    println!("Ctrl-C to the end: {} ms", took.as_millis());
    ensure!(took < Duration::from_secs(10), "a clean stop took {took:?}");

    let mut dev = Dev::start(folder.path())?;
    dev.until("7180", Duration::from_secs(20))?;
    let listed = shell("dtask task list -o json")?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    ensure!(listed.contains("\"later\""), "the restart lost a waiting task: {listed}");
    let greet = shell("dtask task get greet -o json")?;
    let greet = String::from_utf8_lossy(&greet.stdout).into_owned();
    ensure!(greet.contains("\"succeeded\""), "the restart lost a finished task: {greet}");
    dev.interrupt()?;
    Ok(())
}

#[test]
fn benchmark_that_the_docs_name_measures() -> Result<()> {
    let words = ["bench", "--local", "1", "--tasks", "2000", "--clients", "8", "--batch", "100"];
    let ended = dtask().args(words).output()?;
    let (said, why) = (String::from_utf8(ended.stdout)?, String::from_utf8(ended.stderr)?);
    ensure!(ended.status.success() && said.contains("completed"), "{}: {said}{why}", ended.status);
    Ok(())
}
