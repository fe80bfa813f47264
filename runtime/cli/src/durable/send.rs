//! `dtask task send`, which sends an event to a durable run.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::draft::check_id;
use dtask_core::spec::text::shell_quote;
use dtask_proto::v1;
use dtask_server::convert::keys::is_step_key;
use dtask_server::service::fresh_id;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::Printer;
use crate::show::tables;
use crate::task::options;

/// `dtask task send`
#[derive(Args, Debug)]
pub(crate) struct SendArgs {
    /// Task id
    id: String,
    /// Name of the event
    name: String,
    /// Value that the wait returns: JSON or text, @FILE to read a file, or `-` to read standard
    /// input
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Run number (default: the only unfinished run)
    #[arg(long, value_name = "N")]
    run: Option<u32>,
    /// Exit with status 4 instead of buffering the event, unless the run is waiting for it now
    #[arg(long)]
    if_waiting: bool,
    /// Idempotency key. For 1 hour, the same command with this key sends no second event
    #[arg(long)]
    key: Option<String>,
}

impl SendArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let value =
            self.value.as_ref().map(|text| options::value("VALUE", "value", text)).transpose()?;
        let key = self.key.clone().unwrap_or_else(fresh_id);
        if !is_step_key(&key) {
            check_id("--key", &key)?;
        }
        let request = v1::SendEventRequest {
            id: self.id.clone(),
            name: self.name.clone(),
            value: value.unwrap_or_default(),
            run: self.run,
            if_waiting: self.if_waiting,
            request_id: key.clone(),
            retry: false,
        };
        let sent = client.call(ResendPolicy::SameId, async |mut to| {
            let request = v1::SendEventRequest { retry: to.is_resend, ..request.clone() };
            to.tasks.send_event(request).await
        });
        let sent = sent.await.map_err(|failure| match failure.code {
            code::UNKNOWN => failure.hint(format!(
                "repeat the command with `--key {}`, or look for the event in `dtask task steps`",
                shell_quote(&key)
            )),
            _ => failure,
        })?;
        out.show(&sent, |sent| tables::name::<v1::EventOutcome>(sent.outcome))
    }
}
