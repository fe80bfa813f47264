//! A worker whose access token does not allow a child. The host checks the token, so the simulated
//! cluster never produces such a write.

use dtask_core::effect::Effect;
use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::node::Input;
use dtask_core::spec::TaskDraft;
use dtask_core::spec::durable::{
    EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite, child,
};

use super::Rig;
use super::rig::{STEP, hello, task};
use crate::check::{Verdict, Violation, hold};

pub(super) fn s151_denied_task_makes_the_run_diverge() -> Verdict {
    let mut rig = Rig::start(|_| {})?;
    let session = rig.connect(Hello { durable: true, ..hello(0, 1) });
    let mut parent = TaskDraft::default();
    parent.conditions.durable = true;
    rig.submit([task("parent", parent)]);
    rig.run_for(5 * STEP)?;
    let token = rig.workers[&session].attempts.first().copied();
    let token = token.ok_or_else(|| Violation::new("S151", "the parent does not start"))?;
    let entry = JournalEntry::new("ship", EntryKind::Child, EntryState::Pending, "1".into());
    let tasks = vec![child::encode_denied("the token lacks --children")];
    let changes = JournalChanges { forget: None, entries: vec![entry], tasks };
    let frame = WorkerFrame::Writes(vec![JournalWrite { token, sequence: 1, changes }]);
    rig.feed(Input::Worker { session, frame });
    let effects = rig.observe(3, STEP)?;
    let diverges = effects.iter().any(|effect| {
        matches!(effect, Effect::ToWorker { frame: LeaderFrame::Written(answers), .. }
            if answers.iter().any(|it| it.result.as_ref().is_err_and(|error| error.diverged)))
    });
    hold!("S151", diverges && rig.state().live_tasks() == 1, "the answer is in {effects:?}");
    Ok(())
}
