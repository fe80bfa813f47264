//! Transcript tests: scripts in `transcripts/*.txt` that drive real nodes.
//!
//! Each line is a command, and the `-> …` lines below it are the expected output until the cluster
//! is idle again. `UPDATE_TRANSCRIPTS=1 cargo test -p dtask-core --test transcripts` rewrites the
//! expected output.

#[path = "transcripts/lines.rs"]
mod lines;
#[path = "transcripts/member.rs"]
mod member;
#[path = "transcripts/random_scripts.rs"]
mod random_scripts;
#[path = "transcripts/script.rs"]
mod script;
#[path = "transcripts/words.rs"]
mod words;
#[path = "transcripts/worker.rs"]
mod worker;
#[path = "transcripts/world.rs"]
mod world;

use std::path::PathBuf;

/// Runs a transcript, and compares the output with the file.
fn play(name: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/transcripts")
        .join(format!("{name}.txt"));
    let text = std::fs::read_to_string(&path).expect("the transcript is committed");
    let seen = script::play(&text);
    if std::env::var_os("UPDATE_TRANSCRIPTS").is_some() {
        std::fs::write(&path, seen).expect("the working tree is writable");
    } else {
        assert_eq!(seen, text, "{name}: the output differs from the transcript");
    }
}

/// B4: an idle cluster neither writes nor wakes more often than its ticks.
#[test]
fn an_idle_cluster_writes_nothing_and_sleeps_between_ticks() {
    let mut world = world::TranscriptHost::new(3, 16 << 20);
    let pass = |world: &mut world::TranscriptHost, mut span: std::time::Duration| {
        while !span.is_zero() {
            span -= world.advance(span);
        }
    };
    pass(&mut world, std::time::Duration::from_secs(10));
    assert!(world.leader().is_some());
    let (persists, wakes) = (world.persists, world.wakes);
    pass(&mut world, std::time::Duration::from_secs(60));
    assert_eq!(world.persists, persists);
    // Three nodes, a tick every 50 ms each.
    assert!(world.wakes - wakes <= 3 * 60 * 20, "{} wakes", world.wakes - wakes);
}

/// Nothing is written after the disk hangs, so its node still looks fully caught up.
#[test]
fn voter_with_a_hung_disk_does_not_count_towards_quorum_for_a_removal() {
    use dtask_core::api::{MembershipRequest, Rejection, Reply, Request};
    use dtask_core::id::NodeId;

    let mut world = world::TranscriptHost::new(3, 16 << 20);
    let pass = |world: &mut world::TranscriptHost| {
        let mut span = std::time::Duration::from_secs(12);
        while !span.is_zero() {
            span -= world.advance(span);
        }
        world.nodes().iter().find_map(|node| node.cluster_view().fault_tolerance())
    };
    assert_eq!(pass(&mut world), Some(1));
    let leader = world.leader().expect("all is well");
    let [hung, sound] = [0, 1].map(|next| NodeId((leader.0 + next) % 3 + 1));
    world.hung.insert(hung);
    let ticket = world.ask(leader, Request::Members(MembershipRequest::Remove { node: sound }));
    assert_eq!(pass(&mut world), Some(0));
    let is_refusal = |seen: &world::Observation| matches!(seen, world::Observation::Answer(to, Reply::Rejected(Rejection::QuorumAtRisk { .. })) if *to == ticket);
    assert!(world.seen().iter().any(is_refusal));
}

/// P3.9: the leader's disk hangs, alone or together with the others.
#[test]
fn leadership_leaves_a_hung_disk_after_three_seconds() {
    use dtask_core::api::Request;
    use dtask_core::spec::TaskDraft;

    let pass = |world: &mut world::TranscriptHost, millis| {
        let mut span = std::time::Duration::from_millis(millis);
        while !span.is_zero() {
            span -= world.advance(span);
        }
        world.leader().expect("a node leads")
    };
    let mut world = world::TranscriptHost::new(3, 16 << 20);
    let leader = pass(&mut world, 10_000);
    world.hung.insert(leader);
    let task = TaskDraft { id: "a", kind: "a", ..TaskDraft::default() }.check();
    world.ask(leader, Request::Submit(vec![task.expect("it is valid")]));
    assert_eq!(pass(&mut world, 2_900), leader);
    assert_ne!(pass(&mut world, 1_000), leader);
}

#[test]
fn every_accepted_task_finishes_after_random_faults() {
    let seeds = std::env::var("SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(12);
    for seed in 0..seeds {
        random_scripts::play(seed);
    }
}

macro_rules! transcripts {
    ($($name:ident),* $(,)?) => {
        $(#[test]
        fn $name() {
            play(stringify!($name));
        })*

        #[test]
        fn every_transcript_file_has_a_test() {
            let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/transcripts");
            let mut files: Vec<String> = std::fs::read_dir(folder)
                .expect("the folder is committed")
                .map(|file| file.expect("readable").path())
                .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
                .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
                .collect();
            files.sort();
            let mut played = vec![$(stringify!($name).to_owned()),*];
            played.sort();
            assert_eq!(files, played);
        }
    };
}

transcripts!(
    a_task_runs_from_submit_to_result,
    at_most_once_needs_proof_of_no_start,
    retry_after_lengthens_the_backoff,
    attached_reader_goes_on_at_the_next_leader,
    attempts_wait_for_a_worker_that_is_behind,
    attempt_sent_again_has_a_full_lease,
    cancel_while_running,
    cron_fire_by_a_new_leader,
    dismissed_worker_gets_nothing_new,
    drain_hands_back,
    due_task_waits,
    duplicate_submit_after_failover,
    ended_task_runs_again,
    every_node_is_known_by_its_address,
    fenced_old_leader,
    fifo_across_priorities_and_types,
    first_in_first_out,
    follower_catches_up_by_snapshot,
    follower_sends_on,
    full_outbox_refuses_new_work,
    gap_is_noted_and_tasks_come_again,
    heartbeat_waits_for_read_index,
    history_ahead_of_a_deposed_leader,
    history_none_keeps_the_newest,
    history_of_another_log_is_refused,
    history_outage_stops_nothing,
    live_output_is_relayed,
    long_outage_drops_the_oldest,
    lost_history_is_replaced,
    lost_worker_returns_to_queue,
    misfire_fire_once,
    overlap_skip,
    paused_leader_adds_the_gap,
    paused_queue_starts_nothing,
    pauses_and_edits,
    reconnected_worker_gets_what_is_missing,
    restarted_worker_is_another_instance,
    retry_with_backoff,
    run_timeout_backstop,
    shutdown_hands_leadership_on,
    trigger_and_delete,
    wrong_clock_hands_leadership_on,
);
