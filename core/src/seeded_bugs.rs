//! Switches for deliberate bugs, which show that the simulator's checkers detect real ones.
//!
//! Without the `seeded-bugs` cargo feature, [`Bug::is_on`] is a constant `false` and the compiler
//! removes every faulty branch. `sim/src/mutants` describes each bug and the run that catches it.

#[cfg(feature = "seeded-bugs")]
use core::sync::atomic::{AtomicU8, Ordering};

/// A deliberate bug. Each variant guards one faulty branch in this crate or in `dtask-explain`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    AtMostOnceRetriesTimeout,
    BackfillCountsAsOverlap,
    CalendarEditNotReplanned,
    CancelSkipsHook,
    CancelledRunRetries,
    CheckpointLost,
    CompensationRacesChildren,
    DebounceMergesOtherWork,
    DebouncedRetrySurvives,
    DefaultHistoryReplaces,
    DelayedFirstTryRunsAgain,
    DeposedLeaderServesRead,
    DirectoryNotSynced,
    DivergenceIgnored,
    DrainingWorkerGetsWork,
    DroppedHistoryLooksStored,
    EarlyCandidatesSplitVote,
    EarlyEventIgnored,
    EditChangesStartedRun,
    EditEndsBackfill,
    EndedCalendarHoldsNothing,
    EventDoesNotWakeRun,
    EveryFailureNotifies,
    EvictedChosenIdRunsAgain,
    EvictedResendRunsAgain,
    ExtendedCalendarKeepsHold,
    FeatureLevelIgnored,
    FireAllRunsOnlyLatest,
    FloodDelaysFires,
    FloorRaisedWithoutMajority,
    FollowerHidesLeader,
    FollowerReadsTimeOut,
    FollowerRepliesBeforeFsync,
    ForecastIgnoresTimeout,
    FullKeyBlocksOldestRun,
    FullKeyNotReported,
    GapSkipsTaskRewrite,
    GeneratedIdNeedsHistory,
    GeneratedIdsEvictChosen,
    HistoryBacklogUnbounded,
    KeyNotWokenOnClose,
    KeyRateEndsWithTasks,
    LastChildDoesNotWakeParent,
    LastRevokeNotEnforced,
    LateLeaderUnrecorded,
    LateResultFinishesRun,
    LostAttemptSkipsBackoff,
    MapResultsReversed,
    MovedRunRepeats,
    NodeIdReused,
    OldWorkerGetsDurableRun,
    OneNodeMovesHistory,
    OpenIgnoresPause,
    OrderedKeyFreedInBackoff,
    PruningDropsNeededSegment,
    QueueMissesItsTurn,
    QueueTimeoutCountsPause,
    RaceKeepsLosingWait,
    RateLimitDrifts,
    ReadJoinsEarlierRound,
    RecordedStepRunsAgain,
    RecoveryDropsLogTail,
    RefusedAppWinsFailover,
    RelativeHistoryReplaces,
    ReloadDeposesLeader,
    RemovalAckedUnconfirmed,
    RenewedLeaseEndsEarly,
    ReplayAppliesUncommitted,
    ReportAckedBeforeCommit,
    RequestIdForgotten,
    RerunIgnoresUniqueKey,
    ResendCreatesSecondTask,
    RestoreRerunsFinishedTask,
    RestoreReusesTokens,
    ResultOvertakesOutput,
    RetryIgnoresUpstream,
    RetryReusesUndoneStep,
    ReturningNodeDeposesLeader,
    RunOverlapsStoppingRun,
    ServesBelowFloor,
    SessionOutlivesRotation,
    SharedProxyDeposesLeader,
    ShortestLeaseAfterElection,
    SlowVotersDeferToEachOther,
    SnapshotDropsWaiters,
    SnapshotLosesOpenCount,
    SnapshotOutrunsDisk,
    StaleRevisionAccepted,
    StepWaitsForOneDependency,
    StuckAttemptEndsNeighbor,
    SuccessOrphansChildren,
    SupersededClusterRuns,
    TimeoutLeaksSlot,
    TornWriteLooksCorrupt,
    UniqueKeyMergesOtherWork,
    VoteNotPersisted,
    WaitEndsEarly,
    WaitRowSurvivesElection,
    WantedHistoryHeldBack,
    WhyUsesRuleAfterEdit,
    WorkerBacksOffTooLong,
    WrongClockStampsEntries,
}

/// The discriminant of the bug that is switched on, or `u8::MAX` for none.
#[cfg(feature = "seeded-bugs")]
static ACTIVE: AtomicU8 = AtomicU8::new(u8::MAX);

impl Bug {
    /// Whether the caller must take its faulty branch.
    #[inline(always)]
    pub fn is_on(self) -> bool {
        #[cfg(feature = "seeded-bugs")]
        return ACTIVE.load(Ordering::Relaxed) == self as u8;
        #[cfg(not(feature = "seeded-bugs"))]
        false
    }

    /// Switches this bug on, and every other one off, for all threads of the process.
    #[cfg(feature = "seeded-bugs")]
    pub fn switch_on(self) {
        ACTIVE.store(self as u8, Ordering::Relaxed);
    }
}
