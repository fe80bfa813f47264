//! Worker instances and the checkpoints that their attempts save.

use std::time::Duration;

use dtask_core::id::{InstanceId, Token};
use dtask_core::limits::LEASE_TTL;
use dtask_core::state::{Applied, Command, Refusal};

use super::{Ledger, LedgerEvent};
use crate::check::{Verdict, Violation, hold};

/// One lifetime of a worker process.
#[derive(Clone, Debug)]
pub(super) struct RegisteredWorker {
    pub name: Box<str>,
    /// 0 stands for the default.
    lease_ms: u32,
    is_retired: bool,
}

impl Ledger {
    /// S68: an instance with an open attempt is not retired.
    pub(super) fn update_instances(&mut self, command: &Command<'_>, answer: Applied) -> Verdict {
        match *command {
            Command::RegisterInstance { instance, name, lease_ms } if answer == Applied::Done => {
                self.instances.insert(
                    instance,
                    RegisteredWorker { name: name.into(), lease_ms, is_retired: false },
                );
            }
            Command::RetireInstance { instance } if answer == Applied::Done => {
                hold!("S68", self.open_of(instance) == 0, "{instance} is retired while it runs");
                self.instances.entry(instance).and_modify(|known| known.is_retired = true);
            }
            _ => {}
        }
        Ok(())
    }

    /// The instances that are registered and not retired.
    pub fn instances(&self) -> impl Iterator<Item = InstanceId> {
        self.instances.iter().filter(|(_, known)| !known.is_retired).map(|(id, _)| *id)
    }

    /// The lease that an instance asked for.
    pub fn lease_of(&self, instance: InstanceId) -> Duration {
        let asked = self.instances.get(&instance).map(|it| it.lease_ms).filter(|ms| *ms > 0);
        asked.map_or(LEASE_TTL, |ms| Duration::from_millis(ms.into()))
    }

    /// S12: a checkpoint is saved exactly if its attempt is open.
    pub(super) fn save(
        &mut self,
        token: Token,
        data: &[u8],
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let open = self.attempts.get(&token).filter(|attempt| attempt.outcome.is_none());
        let run = open.and_then(|attempt| self.records.get_mut(&attempt.serial));
        match (run, answer) {
            (Some(run), Applied::Done) => run.flow.checkpoints.push(data.to_vec()),
            (Some(_), Applied::Refused(Refusal::NamespaceFull)) | (None, Applied::Refused(_)) => {}
            _ => hold!("S12", false, "the checkpoint of token {token} is answered {answer:?}"),
        }
        Ok(LedgerEvent::Nothing)
    }
}
