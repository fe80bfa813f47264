//! Runs a worker if the argument `work` is given, and otherwise submits tasks.

use dtask::{Client, Context, Failure, Task, Worker};

#[derive(serde::Serialize, serde::Deserialize)]
struct Picture {
    path: String,
    width: u32,
}

const RESIZE: Task<Picture, String> = Task::new("resize");

async fn resize(picture: Picture, context: Context) -> Result<String, Failure> {
    context.log(format!("resizing {}", picture.path)).await;
    Ok(format!("{} at {}", picture.path, picture.width))
}

#[tokio::main]
async fn main() -> Result<(), dtask::Error> {
    if std::env::args().any(|word| word == "work") {
        return Worker::new().handle(RESIZE, resize).run().await;
    }
    let client = Client::from_env()?;

    // The id makes the submission idempotent: repeating it creates no second task.
    let picture = Picture { path: "a.png".into(), width: 400 };
    let task = client.submit(RESIZE.with(picture).id("order-17").retries(5)).await?;
    println!("{}", task.result().await?); // a.png at 400

    // Creates or updates the schedule, so it is safe to call at every start.
    let cover = Picture { path: "cover.png".into(), width: 800 };
    client.schedule("nightly", RESIZE.with(cover).cron("0 2 * * *", "Europe/Paris")).await
}
