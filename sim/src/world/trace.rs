//! The trace of a run, kept as a running hash and its last lines, and the probes: rare events that
//! a set of seeds must reach at least once to be meaningful.

use std::collections::VecDeque;
use std::fmt::Write as _;

use dtask_core::rng::mix;

use super::coverage::{Cover, Coverage};

/// How many lines a failure report shows.
const LINES: usize = 40;

/// One traced event. It is formatted only when it is printed.
#[derive(Clone, Copy, Debug)]
pub struct TraceLine {
    /// The true time, in microseconds.
    pub at: u64,
    /// The actor: 0 is the operator, nodes start at 1, workers at 101 and clients at 201.
    pub who: u32,
    pub kind: &'static str,
    /// Arguments whose meaning depends on `kind`.
    pub numbers: [u64; 3],
}

/// The running hash of all events, and the latest ones.
#[derive(Debug, Default)]
pub struct RunTrace {
    hash: u64,
    events: u64,
    lines: VecDeque<TraceLine>,
    /// Prints every line as it is added.
    pub verbose: bool,
}

impl RunTrace {
    pub fn push(&mut self, line: TraceLine) {
        self.events += 1;
        let mut hash = self.hash ^ line.at;
        hash = mix(hash ^ u64::from(line.who) << 48 ^ short_hash(line.kind));
        for number in line.numbers {
            hash = mix(hash ^ number);
        }
        self.hash = hash;
        if self.verbose {
            println!("{}", show(&line));
        }
        if self.lines.len() == LINES {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    /// Adds a value, such as a state's digest, to the hash without adding a line.
    pub const fn fold(&mut self, word: u64) {
        self.hash = mix(self.hash ^ word);
    }

    pub const fn hash(&self) -> u64 {
        self.hash
    }

    pub const fn events(&self) -> u64 {
        self.events
    }

    /// Formats the latest lines, oldest first.
    pub fn report(&self) -> String {
        let mut text = String::new();
        for line in &self.lines {
            let _ = writeln!(text, "{}", show(line));
        }
        text
    }
}

fn show(line: &TraceLine) -> String {
    let who = match line.who {
        0 => "operator".to_owned(),
        who @ 1..=100 => format!("node {who}"),
        who @ 101..=200 => format!("worker {}", who - 100),
        who => format!("client {}", who - 200),
    };
    let [a, b, c] = line.numbers;
    format!("{:>12.6} {who:<9} {:<22} {a} {b} {c}", line.at as f64 / 1e6, line.kind)
}

/// A cheap hash of a line's kind.
const fn short_hash(text: &str) -> u64 {
    let bytes = text.as_bytes();
    let mut hash = bytes.len() as u64;
    let mut place = 0;
    while place < bytes.len() {
        hash = hash.wrapping_mul(0x100_0000_01b3) ^ bytes[place] as u64;
        place += 1;
    }
    hash
}

macro_rules! probes {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        /// An event that a set of seeds should reach at least once.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Probe { $($(#[$doc])* $name,)* }

        impl Probe {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The probe's name in reports.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

probes! {
    ReplayedKeptLog = "replayed kept segments",
    ReplayedAcrossGap = "replayed across a received snapshot",
    ReplayedPrunedLog = "replayed a pruned log",
    BackupTaken = "backup taken and restored",
    ForecastCompared = "forecast compared with a cluster",
    GavePlace = "paused for its restored successor",
    MajorityBack = "lost majority came back",
    TailRecovered = "recovered with a committed tail",
    TailBelied = "recovered without an uncommitted tail",
    Recalled = "restored with history",
    RestoreLedgerContinued = "ledger continued after a restore",
    RestoreWorkloadContinued = "workload continued after reconciling",
    Served = "served by a healthy cluster",
    ServedDespiteFault = "served beside a faulty voter",
    FaultNamed = "doctor reported a fault",
    Moved = "all addresses new",
    TwoOperators = "two operators",
    Joined = "node joined",
    SwitchedOff = "removed node switched off",
    Farewell = "removed node notified",
    EmptiedRefused = "emptied disk refused",
    RemovalRefused = "removal refused",
    LeaderLostDuringSubmit = "leader lost during a submit",
    OutcomeUnknown = "outcome unknown",
    CallInDoubt = "call ended with an unknown outcome",
    CallFailed = "call ended without effect",
    RepeatAnswered = "repeat answered",
    RepeatAfterFailover = "repeat answered after failover",
    ConflictRefused = "id conflict refused",
    StaleReportRefused = "stale report refused",
    HandlerKilled = "handler killed",
    SnapshotInstalled = "snapshot installed",
    SnapshotTaken = "snapshot taken",
    SnapshotWaited = "snapshot waited for the disk",
    PieceWaited = "snapshot chunk waited for the disk",
    SnapshotCorrupt = "corrupt snapshot refused",
    ShutDown = "node shut down gracefully",
    StrayMessage = "foreign or malformed message ignored",
    SnapshotBroken = "snapshot transfer broken",
    SectorsLost = "unsynced sectors lost",
    CrashBetweenEffects = "crash between two effects",
    CrashInSync = "crash during a sync",
    PowerLoss = "power lost everywhere",
    SyncFailed = "fsync failed",
    DiskFull = "disk full",
    TwoLeaders = "two leaders in different terms",
    OneWay = "one-way partition",
    Fired = "schedule fired",
    FireSkipped = "fire time skipped",
    FiredAfterElection = "fired by a new leader",
    Retried = "run retried",
    CancelledRunning = "running attempt cancelled",
    CancelledWaiting = "waiting task cancelled",
    CancelTooLate = "cancel too late",
    TimedOut = "attempt timed out",
    CommitAckLost = "COMMIT acknowledgement lost",
    CursorConflict = "history cursor conflict",
    CursorAhead = "history ahead of a deposed leader",
    HistoryDown = "history down",
    HistoryRestored = "history restored from an older backup",
    HistoryReplaced = "lost history replaced by an empty database",
    HistoryDelayed = "history writes delayed under load",
    HistoryBatchQueued = "history batch queued behind another",
    GapNoted = "history gap noted",
    RefusedForHistory = "submit refused while history is unavailable",
    ChangesDropped = "changes dropped unstored",
    FiredBeyondBound = "fired while history is full",
    ClosedBeyondBound = "attempt ended while history is full",
    ClockStepLeader = "leader's wall clock stepped",
    HandedOnForClock = "leadership transferred for a wrong clock",
    HandedOnForDisk = "leadership transferred for a slow disk",
    Diverged = "divergence detected",
    DivergedAsked = "node with a diverged state asked",
    Split = "nothing dispatched without a majority of states",
    LeaderPaused = "leader paused",
    Forwarded = "write forwarded",
    FirstTryOvertaken = "first try held until after its resend",
    DuplicateAppend = "append delivered twice",
    OpenedAtOnce = "opened by its own create",
    Interrupted = "attempt interrupted",
    WorkerBehind = "worker behind",
    WorkerRedirected = "worker redirected",
    FullRefused = "new work refused for load",
    CancelUnderLoad = "cancelled while new work was refused",
    ReportUnderLoad = "report committed while new work was refused",
    FiredUnderLoad = "schedule fired while new work was refused",
    Deleted = "task deleted",
    Upgraded = "node upgraded",
    WentBack = "node rolled back",
    ProgramTooOld = "release too old for the cluster",
    ProgramTooNew = "release too new for the directory",
    SubmittedAnew = "deleted id resubmitted",
    DeletedSince = "resend of a deleted task refused",
    Triggered = "task triggered",
    LogMarked = "idle log marked",
    RotFound = "flipped bit found at start",
    WatchdogFired = "watchdog killed a frozen worker's handlers",
    ForgottenRefused = "resend of an evicted id refused",
    ResendFoundInHistory = "resend of an evicted id answered from history",
    UnmarkedRepeatFoundInHistory = "unmarked repeat answered from history",
    ResendAbsentFromHistory = "resend repeated because history lacks its id",
    Orphaned = "handlers outlived their worker",
    HeirHeard = "watchdog reported a dead worker",
    RanAgain = "finished task ran again",
    RanAgainFromHistory = "finished task ran again from history",
    Revived = "cancelled schedule was revived",
    StaleRow = "history row was stale",
    EdgeReadHistory = "API read history",
    EdgeHistoryAway = "API found history unavailable",
    RefusedInGap = "change of a task from before a gap refused",
    PatientCaller = "request without a timeout",
    Filled = "workers filled to their capacity",
    Hooked = "hook made",
    HookAfterFailure = "hook made after a failed attempt",
    HookAfterCancel = "hook made after a cancel",
    HookWithoutAttempt = "hook made for a run without an attempt",
    HolderUnfinished = "submit answered with an unfinished task",
    HolderFinished = "submit answered because of unique_for",
    HolderAnsweredAgain = "resend answered with the same holder",
    HolderStopping = "submit refused while the holder stops",
    RerunMetHolder = "rerun refused for its unique key",
    LossRetried = "attempt retried under lost_retries",
    Notified = "notification made",
    NotifiedByDefault = "default notification made",
    TimeRanOut = "run met its queue timeout or deadline",
    UpstreamEnded = "task ended by its upstreams",
    Broadcast = "step of a broadcast",
    StepsStopped = "run with steps stopped",
    CleanedUp = "clean-up step begins",
    StepJoins = "step joins several",
    EditedRunning = "task changed while it runs",
    EditedInLine = "task changed while queued",
    EditedDue = "task changed while due",
    EditOvertaken = "two edits of one revision",
    RepeatedAfterEdit = "submit repeated after an edit",
    RetryHeld = "retry due under a pause",
    ResumedAfterMisses = "resumed after misses",
    Backfilled = "fire time backfilled",
    PauseMet = "pause raced with a start",
    SkippedAhead = "missed by a paused cluster, and skipped",
    WaitsNotDue = "waits: not_due",
    WaitsBackoff = "waits: backoff",
    WaitsForType = "waits: no_worker_for_type",
    WaitsForLabels = "waits: no_worker_for_labels",
    WaitsForUpstream = "waits: dependency",
    WaitsForSlot = "waits: no_free_slot",
    WaitsForRun = "waits: previous_run",
    WaitsForTask = "waits: paused_task",
    WaitsForQueue = "waits: paused_queue",
    WaitsForCluster = "waits: paused_cluster",
    WaitsForPlace = "waits: queue_limit",
    WaitsForRate = "waits: rate_limit",
    WaitsForKey = "waits: key_limit",
    WaitsForLeader = "waits: no_leader",
    WaitsForTimer = "waits: sleep",
    WaitsForEvent = "waits: event",
    WaitsForCode = "waits: diverged",
    WaitsForChildren = "waits: children",
    WaitsForUndo = "waits: compensating",
    WriteRepeated = "journal write repeated or too late",
    EventDelivered = "event settled a wait",
    EarlyEventTaken = "wait took an early event",
    EventNotAwaited = "event refused by if_waiting",
    LoopContinued = "loop continued by a later attempt",
    StartFollowedHeldEntry = "step started in the write of a guard or a result",
    OldBranchKept = "changed kept a run on the old branch",
    FunctionEnded = "replayed function matched the oracle",
    RaceWonByChild = "child won a race",
    RaceWonByEvent = "event won a race",
    SuccessReplaced = "run stopped after its function returned",
    SuccessAwaitedChildren = "run succeeded after its children",
    CompensationsMatched = "several compensations matched the oracle",
    CompensationFailed = "compensation failed",
    JournalReused = "retry reused a journal",
    JournalForked = "retry reused a journal up to a call",
    ChildReset = "retry started a child again",
    LimitMet = "limit of a queue met",
    LimitKept = "limit of a queue kept by a new leader",
    PassEnded = "access token revoked",
    Forbidden = "command forbidden",
    PassBySnapshot = "access tokens changed by a snapshot",
    DebounceBound = "debounce reached postpone_max",
    RequestRepeated = "request repeated",
    RequestReused = "request id reused",
    ReaderWentOn = "output reader reconnected",
    OutputRead = "output read to its end",
    RepeatedAfterItsTask = "request repeated after its task left memory",
    QuotaReached = "namespace filled to its quota",
    TaskLimitRefused = "submit refused at a lowered live_tasks_max",
    OwnQuotaRefused = "submit refused at a namespace's own quota",
    FollowUp = "request aimed at a recent event",
    AimedAtStopping = "requests aimed at a stopping run",
    AimedAtEnding = "requests aimed at an ending run",
    AimedAtBackoff = "requests aimed at a run in backoff",
    AimedAtManualRun = "requests aimed at a manual run or backfill",
    AimedAtStep = "requests aimed at a step",
    AimedAtChild = "requests aimed at a child",
    AimedAtFollowUp = "requests aimed at a hook or compensation",
    AimedAtNotification = "requests aimed at a notification",
    WhyNoLeader = "why named a missing leader",
    WhyNoFreeSlot = "why named a lack of slots",
    WhyPausedTask = "why named a paused task",
    WhyPreviousRun = "why named a previous run",
    WhyBackoff = "why named a backoff",
    WhySuspended = "why named a sleep or an event",
    WhyChildren = "why named children",
    WhyCompensating = "why named a compensation",
    WhyFoundRun = "why found the run of a time",
    WhyFoundNoRun = "why explained a time without a run",
    WhyOverdue = "why doubted a wait because the leader was behind",
    WhyInGap = "why was partial because of a gap",
    WhyWaitedSecond = "why explained a second of a long wait",
    WhyUnknownSecond = "why left a second of a long wait unknown",
}

/// How often each probe was hit, and how often each kind of input was generated.
#[derive(Clone, Debug)]
pub struct Probes {
    hits: Vec<u64>,
    inputs: Coverage,
}

impl Default for Probes {
    fn default() -> Self {
        Self { hits: vec![0; Probe::ALL.len()], inputs: Coverage::default() }
    }
}

impl Probes {
    pub fn hit(&mut self, probe: Probe) {
        self.hits[probe as usize] += 1;
    }

    /// Counts the variants and fields of a request or a command.
    pub(super) fn cover(&mut self, input: &impl Cover) {
        input.cover(&mut self.inputs);
    }

    /// Adds another seed's counts.
    pub fn add(&mut self, other: &Self) {
        for (mine, theirs) in self.hits.iter_mut().zip(&other.hits) {
            *mine += theirs;
        }
        self.inputs.add(&other.inputs);
    }

    /// How many probes were hit at least once.
    pub fn hit_count(&self) -> usize {
        self.hits.iter().filter(|&&count| count > 0).count()
    }

    /// The names of the probes and inputs with a count of 0.
    pub fn missed(&self) -> Vec<&'static str> {
        self.counts().filter(|(_, count)| *count == 0).map(|(name, _)| name).collect()
    }

    /// The name and count of each probe and input.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let hits = Probe::ALL.iter().map(|&probe| (probe.name(), self.hits[probe as usize]));
        hits.chain(self.inputs.counts())
    }
}
