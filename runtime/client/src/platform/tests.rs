//! The platform's facilities with real processes. CI runs these tests on both implementations.

use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use super::*;

const PATIENCE: Duration = Duration::from_secs(30);

/// Checks that a watch ignores a stop, sees the exit, and leaves the exit status to the parent.
async fn check_exit_watch() {
    let mut child = Command::new("sleep").arg("600").spawn().expect("sleep starts");
    let pid = Pid::from_child(&child);
    let mut watch = ExitWatch::new(pid).expect("a watch");
    kill_process(pid, Signal::STOP).expect("the child exists");
    let early = timeout(Duration::from_millis(50), watch.exited()).await;
    child.kill().expect("the child exists");
    assert!(early.is_err(), "a stopped child has not exited");
    for _ in 0..2 {
        timeout(PATIENCE, watch.exited()).await.expect("the exit is seen").expect("no error");
    }
    assert_eq!(child.wait().expect("it was not reaped").signal(), Some(libc::SIGKILL));
}

#[tokio::test]
async fn exit_is_seen_without_reaping_the_child() {
    check_exit_watch().await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn exit_is_seen_on_a_kernel_without_pidfd() {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W};

    // A seccomp filter for this test's thread makes `pidfd_open` fail as it does before Linux 5.3.
    let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, 0),
        step(BPF_JMP | BPF_JEQ | BPF_K, 1, libc::SYS_pidfd_open as u32),
        step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
        step(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let [on, unused, mode]: [libc::c_ulong; 3] = [1, 0, libc::SECCOMP_MODE_FILTER.into()];
    // SAFETY: the program is valid during the call, and the kernel copies it.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused), 0);
        assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program), 0);
    }
    let refused = linux::pidfd(rustix::process::getpid()).expect_err("the filter applies");
    assert_eq!(refused.raw_os_error(), Some(libc::ENOSYS));
    check_exit_watch().await;
}

#[tokio::test]
async fn session_lists_running_processes_but_not_zombies() {
    let mut command = Command::new("sleep");
    // SAFETY: the hook is async-signal-safe.
    unsafe { command.arg("600").process_group(0).pre_exec(members::start_session) };
    let mut child = command.spawn().expect("it starts");
    let session = Pid::from_child(&child);
    let found = members::running(&[session], None);
    child.kill().expect("the child exists");
    assert_eq!(found.expect("a listing").len(), 1);
    ExitWatch::new(session).expect("a watch").exited().await.expect("no error");
    assert!(members::running(&[session], None).expect("a listing").is_empty());
    child.wait().expect("it was not reaped");
}

#[test]
fn signal_reaches_a_process_that_has_not_started_its_session_yet() {
    let mut child = Command::new("sleep").arg("30").spawn().expect("it starts");
    members::signal_child(Pid::from_child(&child), Signal::TERM);
    assert_eq!(child.wait().expect("it was not reaped").signal(), Some(libc::SIGTERM));
}

#[test]
fn kill_timer_kills_the_process_only_at_its_latest_deadline() {
    const IN_CHILD: &str = "KILL_TIMER_TEST_CHILD";
    let after =
        |millis: u64| Some(Instant::from_micros(lease_clock().as_micros() + millis * 1_000));
    if std::env::var_os(IN_CHILD).is_some() {
        let [moved, cancelled, dropped] = [(); 3].map(|()| KillTimer::new().expect("a timer"));
        for timer in [&moved, &cancelled, &dropped] {
            timer.set(after(500));
        }
        moved.set(after(600_000));
        cancelled.set(None);
        drop(dropped);
        std::thread::sleep(Duration::from_millis(700));
        eprintln!("survived");
        moved.set(after(10));
        return std::thread::sleep(PATIENCE);
    }
    let output = Command::new(own_program().expect("the test's own path"))
        .args(["--nocapture", "kill_timer_kills_the_process"])
        .env(IN_CHILD, "1")
        .stdout(Stdio::null())
        .output()
        .expect("the test starts again");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "survived\n");
    assert_eq!(output.status.signal(), Some(libc::SIGKILL));
}

#[test]
fn long_socket_path_is_shortened_or_explained() {
    let root = tempfile::tempdir().expect("a directory");
    let directory = root.path().join("d".repeat(120));
    std::fs::create_dir(&directory).expect("a writable directory");
    let shortened = socket_path(&directory.join("socket"));
    if is_portable() {
        assert!(shortened.expect_err("too long").to_string().contains("shorter path"));
    } else {
        let (path, _open) = shortened.expect("a short path");
        std::os::unix::net::UnixListener::bind(path).expect("the path fits");
        assert!(directory.join("socket").exists());
    }
}
