//! The JSON of workers, queues and the cluster.

use super::*;

#[test]
fn workers_and_cluster_match_their_golden_files() {
    let worker = Worker {
        name: "w1".into(),
        instance: "9f3a".into(),
        slots: 16,
        running: 2,
        types: vec!["exec".into()],
        queues: vec![],
        labels: [("zone".to_owned(), "a".to_owned())].into(),
        draining: false,
        connected: true,
        silent: 1_250,
        ..Worker::default()
    };
    golden("Worker", &worker);
    golden("ListWorkersResponse", &ListWorkersResponse { workers: vec![worker] });
    let queue = Queue {
        name: "mail".into(),
        paused: Some(pause()),
        ready: 12,
        concurrency: Some(5),
        running: 2,
        rate: Some("100/1m".into()),
        per_key: Some(1),
        oldest_ready_at: Some(1_767_603_600_000_000),
        types: vec![QueueType {
            r#type: "exec".into(),
            ready: 12,
            workers: Some(3),
            free_slots: Some(0),
        }],
        behind: 30,
        ..Queue::default()
    };
    let limits = LimitQueueRequest {
        name: "mail".into(),
        concurrency: Some(5),
        rate: Some("100/1m".into()),
        reset: Vec::new(),
        per_key: Some(2),
        key_rate: Some("10/1m".into()),
        burst: Some(5),
        ordered: Some(true),
    };
    golden("LimitQueueRequest", &limits);
    golden("GetQueueRequest", &GetQueueRequest { name: "mail".into(), count_finished: true });
    golden("FinishedCounts", &FinishedCounts { succeeded: 9, failed: 2, cancelled: 1, skipped: 0 });
    golden("QueueType", &queue.types[0]);
    golden("Queue", &queue);
    golden("ListQueuesResponse", &ListQueuesResponse { queues: vec![queue] });
    let node = Node {
        id: 2,
        grpc: "127.0.0.1:7102".into(),
        http: "127.0.0.1:7182".into(),
        role: Role::Follower.into(),
        match_index: Some(41),
        alive: Some(true),
        clock_offset_ms: Some(-12),
        diverged: false,
        level_from: Some(1),
        level_to: Some(2),
        silent: None,
        version: String::new(),
    };
    let limits = Limits {
        payload_bytes_max: 1 << 20,
        result_bytes_max: 1 << 20,
        output_tail_bytes_max: 64 << 10,
        batch_tasks_max: 10_000,
        batch_bytes_max: 4 << 20,
        name_chars_max: 128,
        cron_chars_max: 256,
        live_tasks_max: 10_000_000,
        inflight_bytes_max: 64 << 20,
        outbox_bytes_max: 1 << 30,
        dedup_ids_max: 1_000_000,
        dedup_window: 3_600_000,
    };
    let digest = Digest { index: 41, value: "00ff".into() };
    let cluster = Cluster {
        cluster_id: "c0ffee".into(),
        node_id: 1,
        leader: None,
        term: 7,
        commit_index: 42,
        applied_index: 41,
        digest: Some(digest.clone()),
        history_lag: 3,
        paused: Some(pause()),
        limits: Some(limits),
        nodes: vec![node.clone()],
        live_tasks: 12,
        at: NINE,
        now: None,
        executions_opened: 900,
        executions_running: 4,
        history_age: 35_000,
        history_trouble: "it cannot be reached".into(),
        history_full: false,
        troubles: vec!["nobody answers at 127.0.0.1:7103, where node 3 should be".into()],
        unknown_calendars: 0,
        level: 2,
        closed: true,
        seats: 3,
        spare: Some(1),
        superseded_by: Some("00000000000000ab".into()),
        caller_role: None,
        version: String::new(),
    };
    let token = AccessToken {
        name: "w7".into(),
        role: AccessRole::Worker.into(),
        types: vec!["resize".into()],
        queues: vec![],
        created_at: 1_770_000_000_000_000,
        ..AccessToken::default()
    };
    let made = CreateTokenResponse {
        token: Some(token.clone()),
        secret: "dtask_4711".into(),
        authority: "-----BEGIN CERTIFICATE-----\n".into(),
        servers: vec!["10.0.0.1:7100".into()],
    };
    golden("AccessToken", &token);
    golden("CreateTokenResponse", &made);
    golden("ListTokensResponse", &ListTokensResponse { tokens: vec![token], ..Default::default() });
    golden("Node", &node);
    golden("Limits", &limits);
    golden("Digest", &digest);
    golden("Cluster", &cluster);
}
