//! The messages between `dtask flow` and the worker. Each `dtask flow` process has one connection,
//! on which every request gets one reply. A halt has no reply, because the process is killed.
//!
//! The two ends can have different versions. A new field must be optional and safe to ignore.
//! Anything else needs a new variant, which an older worker refuses.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::Context;

use dtask_client::platform::socket_path;
use dtask_proto::v1;
use prost::Message as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::io::{
    AsyncBufRead as _, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::UnixStream;

/// The variable that holds the path of a durable attempt's socket.
pub const SOCKET_VARIABLE: &str = "DTASK_TASK_FLOW";
/// The limit for a message and for its data, which leaves room for a map's input or results with
/// every character escaped.
const PART_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Deserialize, Serialize)]
pub enum Request {
    /// Starts a call. `depth` counts the `dtask flow loop` processes among the caller's ancestors.
    Begin {
        depth: usize,
        operation: Operation,
        /// The call is a wait, and its parent process is the program `timeout`.
        #[serde(default)]
        is_under_timeout: bool,
    },
    /// The body of a step or an iteration has exited with `code`, which is -N for signal N. The
    /// data is its stdout after a success, and otherwise the end of its stderr.
    Exited { code: i32, record_failure: bool },
    /// Like `Exited`, for the failure of a step that has its own retries. `requested_ms` is the
    /// `retry_after` that the body has reported.
    TryFailed { code: i32, retries: u32, delay_ms: u64, requested_ms: Option<u64> },
    /// Ends the attempt and asks for another, without using a retry.
    Restart,
    /// Fails the attempt. The data is the error.
    Abort { retryable: bool },
}

/// A subcommand of `dtask flow`.
#[derive(Debug, Deserialize, Serialize)]
pub enum Operation {
    Step {
        name: Box<str>,
        /// The command line, unless the call opts out of comparing it.
        input: Option<Vec<u8>>,
        /// Whether the step has its own retries, or its command names its idempotency key.
        #[serde(default)]
        uses_key: bool,
        /// Whether the step is in a loop that seems to pass its item through a file or a database.
        #[serde(default)]
        hides_item: bool,
        #[serde(default)]
        surroundings: Option<Surroundings>,
    },
    Sleep {
        name: Box<str>,
        ms: u64,
    },
    Event {
        name: Box<str>,
        timeout_ms: Option<u64>,
    },
    Changed {
        name: Box<str>,
    },
    Loop {
        name: Box<str>,
        /// The initial state, unless the call opts out of comparing it.
        input: Option<Vec<u8>>,
        /// A file that the loop seems to read, and that each replay of the script writes again.
        #[serde(default)]
        list: Option<String>,
        #[serde(default)]
        surroundings: Option<Surroundings>,
    },
    Done,
    Call {
        name: Box<str>,
        task: Task,
    },
    Start {
        name: Box<str>,
        task: Task,
    },
    Join {
        handle: Box<str>,
    },
    Map {
        name: Box<str>,
        task: Task,
        lines: Vec<String>,
    },
    First {
        name: Box<str>,
        events: Vec<Box<str>>,
        tasks: Vec<(Box<str>, Task)>,
        timeout_ms: Option<u64>,
    },
    Undo {
        name: Box<str>,
        task: Task,
    },
    Release {
        name: Box<str>,
    },
    Replaying,
    Id {
        handle: Box<str>,
    },
}

impl Operation {
    /// The name of the call or its handle, if it has one.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Step { name, .. }
            | Self::Sleep { name, .. }
            | Self::Event { name, .. }
            | Self::Changed { name }
            | Self::Loop { name, .. }
            | Self::Call { name, .. }
            | Self::Start { name, .. }
            | Self::Map { name, .. }
            | Self::First { name, .. }
            | Self::Undo { name, .. }
            | Self::Release { name }
            | Self::Join { handle: name }
            | Self::Id { handle: name } => name,
            Self::Done | Self::Replaying => "",
        }
    }

    pub const fn is_wait(&self) -> bool {
        matches!(
            self,
            Self::Sleep { .. }
                | Self::Event { .. }
                | Self::Call { .. }
                | Self::Join { .. }
                | Self::Map { .. }
                | Self::First { .. }
        )
    }
}

/// The ways in which a script can pass an item to a step or a loop, besides the compared input.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Surroundings {
    /// The whole environment. Invalid UTF-8 is replaced.
    pub variables: BTreeMap<String, String>,
    /// The current directory, with symbolic links resolved.
    pub directory: String,
    /// Identifies the data on standard input. `None` if that cannot be read without consuming it.
    pub stdin: Option<Vec<u8>>,
    pub stdin_inode: u64,
    /// The command names another descriptor, whose data is unknown.
    pub has_other_pipe: bool,
    /// The command of a loop.
    pub command: Vec<u8>,
}

/// A child or a compensation, before the worker applies the defaults from its parent.
#[derive(Debug, Deserialize, Serialize)]
pub struct Task {
    /// A protobuf `TaskSpec` without a payload.
    pub(super) spec: Vec<u8>,
    pub(super) input: TaskInput,
    /// A replay does not compare the task.
    #[serde(default)]
    pub any_input: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub enum TaskInput {
    Payload(Vec<u8>),
    /// The payload of an `exec` task. `directory` replaces its `cwd`, and is derived from the
    /// script's current directory.
    Command {
        payload: Map<String, Value>,
        directory: Option<String>,
    },
}

impl Task {
    pub fn new(spec: &v1::TaskSpec, input: TaskInput) -> Self {
        Self { spec: spec.encode_to_vec(), input, any_input: false }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Reply {
    /// Ends the call with this exit code. The data is its value for 0, and otherwise its error.
    Exit(u8),
    /// Run the step's body. The data is its idempotency key.
    RunStep,
    /// Run the loop's body. The data is its state, unless this is the first iteration.
    Iterate { is_first: bool },
}

/// One end of a connection. A message is a line of JSON with the length of the data that follows.
#[derive(Debug)]
pub struct Channel(BufReader<UnixStream>);

impl Channel {
    pub async fn connect(socket: &Path) -> io::Result<Self> {
        let (short, _directory) = socket_path(socket)?;
        UnixStream::connect(short).await.map(Self::new)
    }

    pub(super) fn new(stream: UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    pub async fn send(&mut self, message: &impl Serialize, data: &[u8]) -> io::Result<()> {
        let line = serde_json::to_vec(&(message, data.len()))?;
        self.0.write_all(&[&line[..], b"\n", data].concat()).await
    }

    /// Fails with `InvalidData` if the other end has another protocol.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<u8>)> {
        let mut line = Vec::new();
        (&mut self.0).take(PART_BYTES_MAX as u64).read_until(b'\n', &mut line).await?;
        let (message, length): (T, usize) = serde_json::from_slice(&line)?;
        if length > PART_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut data = vec![0; length];
        self.0.read_exact(&mut data).await?;
        Ok((message, data))
    }

    /// Whether a message has begun or the connection has ended. If not, the task is woken then.
    pub(super) fn is_readable(&mut self, context: &mut Context<'_>) -> bool {
        Pin::new(&mut self.0).poll_fill_buf(context).is_ready()
    }
}
