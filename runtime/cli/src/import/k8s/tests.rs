//! Tests of `dtask import k8s`, from the manifests to the task file and the notes.

use serde_json::json;

use super::*;
use crate::import::report::Imported;

const REPORT: &str = r#"
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop, labels: {team: mail}, uid: "1"}
spec:
  schedule: "30 2 * * 1-5"
  timeZone: Europe/Paris
  concurrencyPolicy: Replace
  startingDeadlineSeconds: 300
  suspend: yes
  successfulJobsHistoryLimit: 0
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 600
      parallelism: 3
      template:
        spec:
          restartPolicy: OnFailure
          volumes: [{name: data, emptyDir: {}}]
          containers:
            - name: main
              image: shop/report:1
              command: [report]
              args: ["$(URL)", "$$(URL)", "$(date) $$ $(", "$(LATER)"]
              workingDir: /srv
              volumeMounts: [{name: data, mountPath: /data}]
              newField: false
              env:
                - {name: HOST, value: db}
                - {name: URL, value: "pg://$(HOST)/$(LATER)"}
                - {name: LATER, value: x}
                - {name: API_TOKEN, value: s3cret}
                - {name: PASSWORD, valueFrom: {secretKeyRef: {name: database, key: password}}}
"#;

#[track_caller]
fn run(text: &str) -> Imported {
    Imported::new(import(text, "UTC", ContainerOptions::default()))
}

fn cron_job(name: &str, pod: Value) -> Value {
    json!({
        "apiVersion": "batch/v1", "kind": "CronJob", "metadata": {"name": name},
        "spec": {"schedule": "@hourly", "jobTemplate": {"spec": {"template": {"spec": pod}}}},
    })
}

fn container(name: &str) -> Value {
    json!({"name": name, "image": "busybox", "command": ["echo", name]})
}

#[test]
fn cron_job_becomes_a_task_with_the_behavior_of_kubernetes() {
    let expected = json!({
        "id": "shop:report", "paused": true, "tags": {"namespace": "shop", "team": "mail"},
        "cron_expr": "30 2 * * 1-5", "timezone": "Europe/Paris", "dst_gap": "skip",
        "dst_fold": "both", "catch_up": "5m", "overlap": "cancel_running", "type": "exec",
        "max_retries": 2, "backoff_base": "10s", "backoff_max": "6m", "timeout": "10m",
        "deadline": "10m",
        "payload": {
            "argv": ["report", "pg://db/$(LATER)", "$(URL)", "$(date) $ $(", "x"],
            "env": {"HOST": "db", "URL": "pg://db/$(LATER)", "LATER": "x", "API_TOKEN": "s3cret"},
            "cwd": "/srv",
        },
    });
    assert_eq!(run(REPORT).tasks, [expected]);
}

#[test]
fn every_field_that_is_not_carried_over_is_reported() {
    run(REPORT).assert_reports(&[
        "`image` shop/report:1 is not",
        "`spec.successfulJobsHistoryLimit` is not",
        "parallelism` (3) is not",
        "template.spec.volumes` is not",
        "containers[0].newField` is not",
        "/data is the worker's own path",
        "`$(LATER)` is not expanded",
        "PASSWORD (secretKeyRef database) is not",
        "the variable API_TOKEN seems to contain a secret",
    ]);
}

#[test]
fn field_that_can_change_the_outcome_must_be_named() {
    assert_eq!(run(REPORT).dropped(), ["newField", "parallelism", "valueFrom", "volumeMounts"]);
    let mut main = container("main");
    main["envFrom"] = json!([{"secretRef": {"name": "database"}}]);
    let pod = json!({
        "containers": [main], "initContainers": [{"name": "proxy", "restartPolicy": "Always"}],
        "nodeSelector": {"disk": "ssd"}, "securityContext": {"runAsUser": 7, "runAsGroup": 7},
    });
    let imported = run(&cron_job("a", pod).to_string());
    assert_eq!(imported.dropped(), ["envFrom", "nodeSelector", "securityContext", "sidecar"]);
}

#[test]
fn defaults_that_the_api_server_adds_need_no_option() {
    let main = json!({
        "name": "main", "image": "busybox", "command": ["date"], "imagePullPolicy": "Always",
        "resources": {}, "terminationMessagePath": "/dev/log", "terminationMessagePolicy": "File",
    });
    let pod = json!({
        "containers": [main], "dnsPolicy": "ClusterFirst", "restartPolicy": "OnFailure",
        "schedulerName": "default", "securityContext": {}, "terminationGracePeriodSeconds": 30,
    });
    let mut job = cron_job("a", pod);
    job["metadata"]["annotations"] = json!({"applied": "{}"});
    job["spec"]["failedJobsHistoryLimit"] = 1.into();
    job["spec"]["jobTemplate"]["spec"]["completionMode"] = "NonIndexed".into();
    job["spec"]["jobTemplate"]["spec"]["suspend"] = false.into();
    let imported = run(&job.to_string());
    assert_eq!((imported.ids(), imported.dropped()), (vec!["a"], vec![]));
}

#[test]
fn lists_documents_and_json_give_the_same_tasks() {
    let [a, b] = ["a", "b"].map(|name| cron_job(name, json!({"containers": [container(name)]})));
    let secret = json!({"kind": "Secret", "metadata": {"name": "database"}});
    let documents = run(&format!("---\n{a}\n---\n# empty\n---\n{secret}\n---\n{b}\n"));
    assert_eq!(documents.ids(), ["a", "b"]);
    assert_eq!(
        (&documents.tasks[0]["max_retries"], &documents.tasks[0]["overlap"]),
        (&json!(6), &json!("allow"))
    );
    documents.assert_reports(&["Secret database", "the schedule uses UTC"]);

    let mut untyped = [a.clone(), b.clone()];
    untyped.iter_mut().for_each(|item| item["kind"] = Value::Null);
    for text in [
        json!({"kind": "List", "items": [a, b]}).to_string(),
        json!({"kind": "CronJobList", "items": untyped}).to_string(),
        format!("{a}\n{b}"),
    ] {
        assert_eq!(run(&text).tasks, documents.tasks, "{text}");
    }
}

#[test]
fn container_without_a_command_is_not_carried_over() {
    let args_only = json!({"name": "main", "image": "cleaner", "args": ["rm", "-r", "/data"]});
    let imported = run(&format!(
        "{}{}",
        cron_job("a", json!({"containers": [args_only]})),
        cron_job("b", json!({"initContainers": [args_only], "containers": [container("b")]})),
    ));
    assert!(imported.tasks.is_empty(), "{}", imported.file);
    imported.assert_reports(&["a, b: not carried over", "entrypoint of the image cleaner"]);
    imported.assert_reports(&["--docker", "--args-as-command"]);
}

#[test]
fn several_containers_become_steps() {
    let sidecar = json!({"name": "proxy", "restartPolicy": "Always"});
    let pod = json!({
        "initContainers": [container("first"), sidecar, container("second")],
        "containers": [container("left"), container("right")],
    });
    let imported = run(&cron_job("a", pod).to_string());
    let steps = imported.tasks[0]["steps"].as_array().expect("steps").iter();
    let expected = json!([
        ["first", null],
        ["second", ["first"]],
        ["left", ["second"]],
        ["right", ["second"]]
    ]);
    assert_eq!(steps.map(|step| json!([step["name"], step["after"]])).collect::<Value>(), expected);
    imported.assert_reports(&["sidecar container proxy"]);
}

#[test]
fn external_variable_is_read_from_the_worker_at_run_time() {
    let main = json!({
        "name": "main", "image": "busybox",
        "command": ["sh", "-c", "printf '%s|' \"$URL\" \"$@\"", "sh", "it's $(PASS)", "", "$(USER_ID)"],
        "envFrom": [{"configMapRef": {"name": "settings"}}],
        "env": [
            {"name": "PASS", "valueFrom": {"secretKeyRef": {"name": "db", "key": "pass"}}},
            {"name": "URL", "value": "pg://app:$(PASS)@db"},
        ],
    });
    let imported = run(&cron_job("a", json!({"containers": [main]})).to_string());
    let script = imported.tasks[0]["payload"]["argv"][2].as_str().expect("a script");
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", script]).env("USER_ID", "7").env_remove("PASS");
    assert!(!shell.output().expect("the shell runs").status.success());
    let output = shell.env("PASS", "a $b").output().expect("the shell runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "pg://app:a $b@db|it's a $b||7|");
}

#[test]
fn name_without_the_prefix_of_env_from_is_not_expanded() {
    let main = json!({
        "name": "main", "command": ["echo", "$(OTHER)"],
        "envFrom": [{"prefix": "P_", "configMapRef": {"name": "settings"}}],
    });
    let imported = run(&cron_job("a", json!({"containers": [main]})).to_string());
    assert_eq!(imported.tasks[0]["payload"]["argv"], json!(["echo", "$(OTHER)"]));
}

#[test]
fn lower_case_name_is_expanded_only_if_the_worker_has_it() {
    let main = json!({
        "name": "main", "command": ["printf", "%s|", "$(db_host)", "$(date)", "$(db.port)"],
        "envFrom": [{"configMapRef": {"name": "settings"}}],
        "env": [{"name": "-a b", "valueFrom": {"secretKeyRef": {"name": "db"}}}],
    });
    let imported = run(&cron_job("a", json!({"containers": [main]})).to_string());
    imported.assert_reports(&["`$(db_host)` may be", "`$(db.port)` is not", "--pass-env='-a b'`"]);
    let script = imported.tasks[0]["payload"]["argv"][2].as_str().expect("a script");
    let mut shell = std::process::Command::new("/bin/sh");
    let output = shell.args(["-c", script]).env("db_host", "a $b").output().expect("it runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "a $b|$(date)|$(db.port)|");
}

#[test]
fn repeated_key_takes_its_last_value_and_is_reported() {
    let [a, b] = ["a", "b"].map(|name| cron_job(name, json!({"containers": [container(name)]})));
    let twice = b.to_string().replace(r#""command":"#, r#""command":["first"],"command":"#);
    for separator in ["\n", "\n---\n"] {
        let imported = run(&format!("{a}{separator}{twice}"));
        assert_eq!(imported.tasks[1]["payload"]["argv"], json!(["echo", "b"]));
        let path = "spec.jobTemplate.spec.template.spec.containers[0].command";
        imported.assert_reports(&[&format!("document 2 (b) has `{path}` more than once")]);
    }
    let joined = run(&REPORT.repeat(2));
    joined.assert_reports(&["a `---` seems to be missing"]);
    assert_eq!(joined.losses.jobs[0].0, "document 1");
    let merges = REPORT.replace("  suspend: yes\n", "  <<: {suspend: yes}\n  <<: {other: 1}\n");
    assert_eq!(run(&merges).tasks, run(REPORT).tasks);
}

#[test]
fn container_can_run_in_docker_or_take_its_args_as_the_command() {
    let payload = |options, mut main: Value| {
        (main["name"], main["image"]) = ("main".into(), "tools:1".into());
        let text = cron_job("a", json!({"containers": [main]})).to_string();
        Imported::new(import(&text, "UTC", options)).tasks.pop().map(|task| task["payload"].clone())
    };
    let argv = |line: &str| Some(json!({"argv": line.split(' ').collect::<Vec<_>>()}));
    let docker = ContainerOptions { docker: true, args_as_command: false };
    assert_eq!(payload(docker, json!({})), argv("docker run --rm tools:1"));
    assert_eq!(payload(docker, json!({"args": ["-v"]})), argv("docker run --rm tools:1 -v"));
    let full = json!({
        "command": ["ls", "-l"], "args": ["$(PATH)"], "workingDir": "/srv",
        "env": [{"name": "PATH", "value": "/opt"}, {"name": "KEY", "valueFrom": {"fieldRef": {}}}],
    });
    let line =
        "docker run --rm --env KEY --env PATH=/opt --workdir /srv --entrypoint ls tools:1 -l /opt";
    assert_eq!(payload(docker, full), argv(line));

    let args = ContainerOptions { docker: false, args_as_command: true };
    assert_eq!(payload(args, json!({"args": ["ls", "-l"]})), argv("ls -l"));
    assert_eq!(payload(args, json!({"args": ["-v"]})), None);
    assert_eq!(payload(args, json!({})), None);
}

#[test]
fn exponential_expansion_is_refused() {
    let mut env = vec![json!({"name": "A", "value": "x"})];
    env.resize(64, json!({"name": "A", "value": "$(A)$(A)"}));
    let main = json!({"name": "main", "command": ["true"], "env": env});
    run(&cron_job("a", json!({"containers": [main]})).to_string())
        .assert_reports(&["more than 1 MiB"]);
}

#[test]
fn input_without_a_cron_job_is_an_error() {
    let deep = "[".repeat(100_000);
    for (text, message) in [
        (r#"{"kind":"Status","message":"Unauthorized"}"#, "but the error \"Unauthorized\""),
        ("kind: Deployment", "no CronJob; its first object is Deployment"),
        ("kind: CronJob\napiVersion: example.com/v1", "(example.com/v1)"),
        ("", "no CronJob"),
        ("a: [", "cannot read the manifests"),
        (&deep, "levels deep"),
    ] {
        let failure = import(text, "UTC", ContainerOptions::default()).expect_err(message);
        assert!(failure.message.contains(message), "{failure}");
    }
    assert_eq!(run("kind: List\nitems: []\n").stderr, "read 0 entries, wrote 0 tasks");
}

#[test]
fn pasted_text_is_read_or_its_fault_is_named() {
    assert_eq!(run(&REPORT.replace("Limit: 2", "Limit: 2.0")).tasks, run(REPORT).tasks);
    for (text, cause) in [
        (format!("```yaml{REPORT}```"), "line 1 is a Markdown code fence"),
        (REPORT.replace("  suspend", "\tsuspend"), "is indented with a tab"),
        ("// exported\n{\"kind\":\"CronJob\"}".to_owned(), "line 1 is a // comment"),
    ] {
        let failure = import(&text, "UTC", ContainerOptions::default()).expect_err(cause);
        assert!(failure.hint.contains(cause), "{failure}");
    }
}
