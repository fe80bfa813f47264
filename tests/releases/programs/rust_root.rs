//! The crate root for a release's tests. They were part of the SDK's crate, so they name its items
//! as `crate::…`. Here, those paths reach only the public API of the current SDK.

pub use dtask::*;

mod tests;

/// Replaces the private method `Scheduler::address`. Only the client's `Debug` output has the port.
fn scheduler_address(kit: &testing::Scheduler) -> String {
    let client = format!("{:?}", kit.client());
    let (_, rest) = client.split_once("127.0.0.1:").expect("the client prints its server");
    let port: String = rest.chars().take_while(char::is_ascii_digit).collect();
    format!("127.0.0.1:{port}")
}

/// Replaces the private method `Client::fetch`, which returns every field of a task.
fn stored_task(kit: &testing::Scheduler, id: &str) -> serde_json::Value {
    let output = std::process::Command::new("dtask")
        .args(["task", "get", id, "-o", "json", "--server", &scheduler_address(kit)])
        .output()
        .expect("dtask starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("dtask prints JSON")
}
