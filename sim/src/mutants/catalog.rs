//! The list of seeded bugs, with a description of each.

use dtask_core::seeded_bugs::Bug;

macro_rules! catalog {
    ($($bug:ident: $description:literal,)+) => {
        /// Every seeded bug, grouped by area.
        pub const ALL: &[Bug] = &[$(Bug::$bug),+];

        /// Describes the faulty behavior. The match makes a bug without an entry a compile error.
        pub const fn describe(bug: Bug) -> &'static str {
            match bug {
                $(Bug::$bug => $description,)+
            }
        }
    };
}

catalog! {
    // Raft and storage
    FollowerRepliesBeforeFsync: "A follower or candidate sends messages before its log is durable.",
    VoteNotPersisted: "A node does not write its vote to disk.",
    NodeIdReused: "A new member gets the id of a removed one.",
    DirectoryNotSynced: "A restarted node trusts file names that were never synced.",
    FeatureLevelIgnored: "The leader writes entries at its binary's level, not the cluster's.",
    ServesBelowFloor: "A cluster serves requests before it has raised its level to the floor.",
    FloorRaisedWithoutMajority: "One upgraded voter suffices to raise the level to the floor.",
    SnapshotLosesOpenCount: "Loading a snapshot does not count a queue's open attempts.",
    SnapshotOutrunsDisk: "A snapshot is buffered in memory when the disk is slow.",
    SnapshotDropsWaiters: "Installing a snapshot never replies to clients whose task finished.",
    SlowVotersDeferToEachOther: "After a stall of all disks, every voter defers its election.",
    ReloadDeposesLeader: "Followers replace a leader as soon as its address refuses a connection.",
    EarlyCandidatesSplitVote: "Two followers that suspect the leader at once both campaign.",
    SharedProxyDeposesLeader: "Followers replace a leader although all their connections broke.",
    WrongClockStampsEntries: "A leader with a wrong clock stamps entries with it.",
    PruningDropsNeededSegment: "Pruning the kept log deletes a segment that a snapshot needs.",
    DivergenceIgnored: "A node ignores that its digest differs from the majority's.",
    DeposedLeaderServesRead: "A node that considers itself the leader reads without ReadIndex.",
    ReadJoinsEarlierRound: "A read accepts the response to a ReadIndex request from before it.",
    RemovalAckedUnconfirmed: "A removal is acknowledged before a quorum knows that it committed.",
    TornWriteLooksCorrupt: "Recovery takes a complete record after a torn one for corruption.",

    // Service
    FollowerHidesLeader: "After a second election, a follower answers that there is no leader.",
    FollowerReadsTimeOut: "After a second election, a follower starts no ReadIndex round.",
    ReturningNodeDeposesLeader: "Without pre-vote, a node that was cut off forces an election.",
    WorkerBacksOffTooLong: "After its quick tries, a worker waits 30 s before it reconnects.",

    // Leases and workers
    QueueMissesItsTurn: "A worker starts the oldest run, so a backlog holds back its other queues.",
    LateResultFinishesRun: "A result that commits after its lease's expiry finishes the run.",
    CancelledRunRetries: "An attempt that fails before a cancel reaches its worker is retried.",
    RenewedLeaseEndsEarly: "A renewal extends a lease by half its duration.",
    ShortestLeaseAfterElection: "A new leader gives every open attempt the shortest lease.",
    ReportAckedBeforeCommit: "The leader acknowledges a worker's report before it commits.",
    ResultOvertakesOutput: "A worker reports a result before an attached reader has all output.",
    TimeoutLeaksSlot: "A worker loses a slot whenever a handler times out.",
    DrainingWorkerGetsWork: "The leader assigns attempts to a worker that is draining.",
    StuckAttemptEndsNeighbor: "A stopped attempt loses its lease while its worker finishes others.",
    RefusedAppWinsFailover: "A new leader admits whichever of two applications connects first.",

    // Requests
    ResendCreatesSecondTask: "A marked resend of a deleted task creates it again.",
    DelayedFirstTryRunsAgain: "A first try that its evicted resend overtook runs again.",
    EvictedResendRunsAgain: "A marked resend of an evicted id is accepted without a history check.",
    EvictedChosenIdRunsAgain: "An evicted chosen id is accepted without a history check.",
    GeneratedIdsEvictChosen: "Generated ids share the partition of chosen ids, and evict them.",
    GeneratedIdNeedsHistory: "A new generated id is checked in history like a chosen one.",
    RequestIdForgotten: "A repeated request with an idempotency key executes again.",
    RerunIgnoresUniqueKey: "A finished task runs again while another task holds its unique key.",
    StaleRevisionAccepted: "An update applies although the task has a newer revision.",
    LastRevokeNotEnforced: "A node keeps accepting the last access token after its revocation.",
    SessionOutlivesRotation: "A session stays valid after the secret that it began with.",
    FullKeyNotReported: "A run that waits for its concurrency key shows another wait reason.",

    // Dispatch
    OpenIgnoresPause: "An attempt that was planned before a cluster pause still opens.",
    RateLimitDrifts: "A rate limit counts from the latest start, so early starts add up.",
    KeyRateEndsWithTasks: "A key's rate limit forgets a start if no other run of the key waits.",
    OrderedKeyFreedInBackoff: "In an ordered queue, a run that waits for a retry is overtaken.",
    KeyNotWokenOnClose: "The next run of a concurrency key is not queued when an attempt ends.",
    FullKeyBlocksOldestRun: "A run with a full concurrency key hides the older runs behind it.",
    LostAttemptSkipsBackoff: "A lost attempt is retried without its backoff.",
    EditChangesStartedRun: "An update replaces the payload of a run that has started.",
    QueueTimeoutCountsPause: "`queue_timeout` keeps counting while the queue is paused.",

    // Schedules and workflows
    FireAllRunsOnlyLatest: "The `fire_all` misfire policy runs only the latest missed fire time.",
    FloodDelaysFires: "Schedules do not fire while other entries are in flight.",
    RunOverlapsStoppingRun: "A run starts while the previous one is still stopping.",
    BackfillCountsAsOverlap: "A backfilled run holds up the schedule's regular runs.",
    CalendarEditNotReplanned: "A schedule follows a changed calendar only when it is next due.",
    EndedCalendarHoldsNothing: "A schedule keeps firing after its calendar's dates have run out.",
    ExtendedCalendarKeepsHold: "A schedule stays held after its calendar is extended.",
    EditEndsBackfill: "An edit of a schedule's fire times ends its backfill.",
    MovedRunRepeats: "A run that moved to an earlier day runs again when its own day is reopened.",
    StepWaitsForOneDependency: "A step starts when its first dependency has finished.",
    DebouncedRetrySurvives: "A debounced task is retried after a newer one has started.",
    DebounceMergesOtherWork: "A debounced task replaces one of another type or program.",
    UniqueKeyMergesOtherWork: "A unique key answers a submit with a task of another command.",
    RetryIgnoresUpstream: "A manual retry runs although its upstream task has failed.",
    AtMostOnceRetriesTimeout: "An at-most-once run is retried after a timeout.",
    CheckpointLost: "A checkpoint does not reach the next attempt.",
    EveryFailureNotifies: "Every failure of a streak creates a notification.",
    CancelSkipsHook: "A cancelled run gets no `on_finish` hook.",

    // Durable functions
    RecordedStepRunsAgain: "A replay runs a step although its result is in the journal.",
    WaitEndsEarly: "A sleep ends, or a wait for an event times out, up to a second early.",
    EarlyEventIgnored: "A new wait does not take an event that came before it.",
    EventDoesNotWakeRun: "An event settles its wait, but the suspended run is not queued.",
    OldWorkerGetsDurableRun: "A worker that keeps no journal is assigned a durable run.",
    MapResultsReversed: "A map returns the results of its children in reverse order.",
    SuccessOrphansChildren: "A run whose function has returned finishes before its children.",
    CompensationRacesChildren: "A compensation starts while cancelled children are stopping.",
    RaceKeepsLosingWait: "A wait that has lost a race stays pending, and can take an event.",
    RetryReusesUndoneStep: "A retry reuses the entries of a run that was compensated.",
    LastChildDoesNotWakeParent: "An ending run does not continue after its last child.",

    // History and disaster recovery
    HistoryBacklogUnbounded: "The history backlog grows beyond its limit.",
    WantedHistoryHeldBack: "A busy leader delays changes that a reader is waiting for.",
    GapSkipsTaskRewrite: "Tasks are not written again after a gap in history.",
    DroppedHistoryLooksStored: "The doctor takes dropped changes for a working database.",
    OneNodeMovesHistory: "A leader switches to its own history database without a majority.",
    RelativeHistoryReplaces: "A single node replaces its database with one at a relative path.",
    DefaultHistoryReplaces: "A node without --history replaces its database with the default one.",
    RecoveryDropsLogTail: "Recovery drops entries that the node did not know to be committed.",
    RestoreReusesTokens: "A restored cluster reuses fencing tokens.",
    RestoreRerunsFinishedTask: "A restored cluster keeps a task that history shows as finished.",
    SupersededClusterRuns: "A cluster keeps running after a restore claims its database.",
    // Replay, why and forecast
    ReplayAppliesUncommitted: "A replay applies entries that were never committed.",
    WaitRowSurvivesElection: "A line's recorded reason is still used after an election.",
    LateLeaderUnrecorded: "A leader does not record that it is behind with due times.",
    WhyUsesRuleAfterEdit: "A past time is judged by the schedule's rule after a later edit.",
    ForecastIgnoresTimeout: "A forecast lets an attempt run past its timeout.",
}
