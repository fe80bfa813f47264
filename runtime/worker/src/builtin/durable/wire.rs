//! The messages between `dtask flow` and the worker. Each `dtask flow` process has one connection,
//! on which every request gets one reply. A halt has no reply, because the process is killed.
//!
//! The two ends can have different versions. A new field must be optional and safe to ignore.
//! Anything else needs a new variant, which an older worker refuses.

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
/// The variable that holds a step's idempotency key.
pub const KEY_VARIABLE: &str = "DTASK_IDEMPOTENCY_KEY";
/// The value of that variable outside steps. `dtask flow` refuses a call that contains it.
pub const KEY_PLACEHOLDER: &str = "DTASK_NO_KEY_OUTSIDE_A_STEP";
/// The limit for a message and for its data, which leaves room for a map's input or results with
/// every character escaped.
const PART_BYTES_MAX: usize = 128 << 20;

#[derive(Debug, Deserialize, Serialize)]
pub enum Request {
    /// Starts a call. `depth` counts the `dtask flow loop` processes among the caller's ancestors.
    Begin {
        depth: usize,
        operation: Operation,
        #[serde(default)]
        stdout: Stdout,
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
    /// Makes the run diverge. The data is the reason.
    Refuse,
}

/// A subcommand of `dtask flow`.
#[derive(Debug, Deserialize, Serialize)]
pub enum Operation {
    Step {
        name: Box<str>,
        #[serde(flatten)]
        input: Input,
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
        #[serde(flatten)]
        input: Input,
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

/// The input of a step or a loop. The default opts out of the comparison.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Input {
    /// The part that 0.4.0 compared: the command of a step, or the initial state of a loop.
    #[serde(rename = "input")]
    pub earlier: Option<Vec<u8>>,
    /// The field is required, so that a request of an older `dtask flow` does not opt out.
    #[serde(deserialize_with = "Option::deserialize")]
    pub compared: Option<(Compared, Stdin)>,
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Compared {
    /// The value of `--input`, a NUL byte and the initial state of a loop.
    Given(Vec<u8>),
    Implicit {
        /// The words of the command, separated by NUL bytes.
        command: Vec<u8>,
        /// The initial state of a loop.
        state: Vec<u8>,
        /// The whole environment.
        variables: Vec<(Vec<u8>, Vec<u8>)>,
        directory: Vec<u8>,
    },
}

#[derive(Debug, Deserialize, Serialize)]
pub enum Stdin {
    /// A device, such as /dev/null.
    Empty,
    /// Identifies the data of `--stdin`.
    Read(Vec<u8>),
    /// A pipe, a socket or a file.
    Unread { inode: u64 },
}

/// Where a call prints its value.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub enum Stdout {
    /// /dev/null.
    Discarded,
    Pipe {
        inode: u64,
    },
    #[default]
    Other,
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
