//! Runs the commands of the README and the manual as printed, each page against its own `dtask dev`.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::process::{binary, dtask, free_port};
use dtask_tests::{files, root, text};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};

/// The page whose data the restart check looks for.
const QUICKSTART: &str = "docs/quickstart.md";

/// The pages whose commands run here. Operations pages need several machines: see `tests/services`.
fn pages() -> Vec<PathBuf> {
    let mut pages =
        ["README.md", QUICKSTART, "docs/concepts.md"].map(|it| root().join(it)).to_vec();
    pages.extend(files("docs/guides", "md"));
    pages.extend(files("docs/reference", "md"));
    pages
}

/// The language and content of each fenced code block.
fn code_blocks(page: &str) -> Vec<(String, String)> {
    let mut blocks = Vec::new();
    let mut events = Parser::new(page);
    while let Some(event) = events.next() {
        if let Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))) = event {
            let content = events.by_ref().map_while(|event| match event {
                Event::Text(text) => Some(text.into_string()),
                _ => None,
            });
            blocks.push((language.into_string(), content.collect()));
        }
    }
    blocks
}

/// The lines after `$ ` in `console` blocks, with continuation lines joined.
fn commands(blocks: &[(String, String)]) -> Vec<String> {
    let mut commands = Vec::new();
    for (_, content) in blocks.iter().filter(|(language, _)| language == "console") {
        let content = content.replace("\\\n", "");
        commands.extend(content.lines().filter_map(|it| it.strip_prefix("$ ")).map(str::to_owned));
    }
    commands
}

/// Writes each block that starts with `# PATH` as that file. After a `#!` line, it is executable.
fn write_files(blocks: &[(String, String)], folder: &Path) -> Result<()> {
    for (_, content) in blocks {
        let is_script = content.starts_with("#!");
        let name = content.lines().nth(is_script.into()).and_then(|line| line.strip_prefix("# "));
        let Some(name) = name.filter(|it| it.contains('.') && !it.contains(' ')) else { continue };
        ensure!(!name.starts_with('/') && !name.contains(".."), "{name} is outside the directory");
        let path = folder.join(name);
        std::fs::create_dir_all(path.parent().context("a parent directory")?)?;
        std::fs::write(&path, content)?;
        if is_script {
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

/// The directory and the addresses of a reader who follows one page.
struct Reader {
    folder: tempfile::TempDir,
    /// The addresses for gRPC and HTTP, unless they are the defaults.
    addresses: Option<[String; 2]>,
}

/// `dtask dev`, interrupted when dropped.
struct TourServer {
    child: Child,
    said: std::sync::mpsc::Receiver<String>,
}

impl TourServer {
    fn start(reader: &Reader) -> Result<Self> {
        let mut child = dtask()
            .arg("dev")
            .args(reader.addresses.iter().flat_map(|[grpc, http]| ["--grpc", grpc, "--http", http]))
            .current_dir(&reader.folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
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
            ensure!(!line.contains("is in use"), "the commands need the default ports: {line}");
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

impl Drop for TourServer {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn shell(reader: &Reader, line: &str) -> Result<std::process::Output> {
    let folder = binary("dtask").parent().context("a folder")?.display().to_string();
    let path = format!("{folder}:{}", std::env::var("PATH")?);
    let output = Command::new("sh")
        .args(["-c", line])
        .env("PATH", path)
        .envs(reader.addresses.iter().map(|[grpc, _]| ("DTASK_SERVER", grpc)))
        .current_dir(&reader.folder)
        .output()?;
    println!("$ {line}\n{}", String::from_utf8_lossy(&output.stdout));
    Ok(output)
}

/// A page that has commands.
struct Page {
    name: String,
    blocks: Vec<(String, String)>,
    commands: Vec<String>,
}

impl Page {
    fn all() -> Vec<Self> {
        let read = |path: PathBuf| {
            let (name, page) = text(&path);
            let blocks = code_blocks(&page);
            Self { name, commands: commands(&blocks), blocks }
        };
        pages().into_iter().map(read).filter(|page| !page.commands.is_empty()).collect()
    }

    fn run(&self, addresses: Option<[String; 2]>) -> Result<()> {
        let (name, reader) = (&self.name, Reader { folder: tempfile::tempdir()?, addresses });
        write_files(&self.blocks, reader.folder.path())?;
        let mut dev = TourServer::start(&reader)?;
        dev.until("Press Ctrl-C", Duration::from_secs(20))?;
        for line in &self.commands {
            let output = shell(&reader, line)?;
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(output.status.success(), "{name}: `{line}`: {}: {stderr}", output.status);
        }
        if name == QUICKSTART {
            return restart_keeps_tasks(dev, &reader);
        }
        // After a kill, a command that was just starting can hold the ports for a moment.
        dev.interrupt().map(drop)
    }
}

fn needs_curl(command: &str) -> bool {
    command.starts_with("curl ")
}

/// The ports are not the defaults, because the README's `cargo run -- dev` may still be running.
#[test]
fn documented_commands_run_as_printed() -> Result<()> {
    let mut total = 0;
    for mut page in Page::all() {
        page.commands.retain(|command| !needs_curl(command));
        total += page.commands.len();
        page.run(Some([free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"))))?;
    }
    ensure!(total > 80, "only {total} commands were found");
    Ok(())
}

/// The quickstart promises that Ctrl-C stops `dtask dev` and that the next start has its tasks.
fn restart_keeps_tasks(mut dev: TourServer, reader: &Reader) -> Result<()> {
    let shell = |line: &str| shell(reader, line);
    ensure!(shell("dtask submit --id later --in 1h -- date")?.status.success());
    let took = dev.interrupt()?;
    println!("Ctrl-C to the end: {} ms", took.as_millis());
    ensure!(took < Duration::from_secs(10), "a clean stop took {took:?}");

    let mut dev = TourServer::start(reader)?;
    dev.until(
        reader.addresses.as_ref().and_then(|[_, http]| http.rsplit(':').next()).unwrap_or("7180"),
        Duration::from_secs(20),
    )?;
    let listed = shell("dtask task list -o json")?;
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    ensure!(listed.contains("\"later\""), "the restart lost a waiting task: {listed}");
    let greet = shell("dtask task get greet -o json")?;
    let greet = String::from_utf8_lossy(&greet.stdout).into_owned();
    ensure!(greet.contains("\"succeeded\""), "the restart lost a finished task: {greet}");
    dev.interrupt()?;
    Ok(())
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn documented_benchmark_command_reports_results() -> Result<()> {
        let words =
            ["bench", "--local", "1", "--tasks", "2000", "--clients", "8", "--batch", "100"];
        let ended = dtask().args(words).output()?;
        let (said, why) = (String::from_utf8(ended.stdout)?, String::from_utf8(ended.stderr)?);
        ensure!(
            ended.status.success() && said.contains("completed"),
            "{}: {said}{why}",
            ended.status
        );
        Ok(())
    }
}

#[cfg(feature = "services")]
mod services {
    use super::*;

    /// These pages name the default ports, so one test runs them all.
    #[test]
    fn pages_with_curl_run_as_printed_on_the_default_ports() -> Result<()> {
        let mut pages = Page::all();
        pages.retain(|page| page.commands.iter().any(|command| needs_curl(command)));
        ensure!(pages.iter().any(|page| page.name == QUICKSTART), "the quickstart must run here");
        pages.iter().try_for_each(|page| page.run(None))
    }
}
