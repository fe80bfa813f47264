//! Looking at tasks with a token that is confined to queues or types: at one that it reaches, and at lists
//! that name nothing else (P12.4). Whoever may look at everything pays nothing for it.

use dtask_client::api::Fault;
use dtask_core::ask::TaskFilter;
#[cfg(not(madsim))]
use dtask_core::namespace;
use dtask_core::state::outbox::AttemptRow;
use dtask_core::state::view::TaskView;

use super::Calls;
#[cfg(not(madsim))]
use crate::edge::auth;

/// Whether the caller's token covers tasks of this queue and type.
#[cfg(not(madsim))]
pub(super) fn may_see(queue: &str, kind: &str) -> bool {
    auth::confined().is_none_or(|holder| holder.pass.sees(queue, kind))
}

#[cfg(madsim)]
pub(super) const fn may_see(_: &str, _: &str) -> bool {
    true
}

#[cfg(not(madsim))]
impl Calls {
    /// What a node has learnt together with the end of a token is not for its holder.
    pub(super) fn still_welcome(&self) -> Result<(), Fault> {
        self.status.door().look_again()
    }

    /// Whether whoever asks may have this answer. It is judged as it leaves: the task may have moved since
    /// he asked.
    pub(super) fn shown(&self, task: &TaskView) -> Result<(), Fault> {
        let Some(holder) = auth::confined() else { return Ok(()) };
        let sees = |queue: &str, kind: &str| holder.pass.sees(queue, kind);
        if dtask_core::spec::steps::each_class(&task.profile, &task.payload, sees) {
            return Ok(());
        }
        Err(auth::outside(&holder, "it cannot access this task"))
    }

    /// Whether whoever asks may look at what a task has done; and at which incarnation alone, since history
    /// may still know another one's task by this id.
    pub(super) async fn may_look_at(&self, id: &str) -> Result<Option<u64>, Fault> {
        if auth::confined().is_none() {
            return Ok(None);
        }
        Ok(Some(self.view(id, false).await?.serial))
    }

    /// The same for an attempt, which may be of an earlier task of that id.
    pub(super) async fn may_look_into(&self, row: &AttemptRow) -> Result<(), Fault> {
        if auth::confined().is_none() {
            return Ok(());
        }
        let missing = || Fault::not_found("execution", &row.view.token.to_string());
        let task = self.view(&row.task_id, false).await.map_err(|_| missing())?;
        if task.serial == row.incarnation { Ok(()) } else { Err(missing()) }
    }

    /// Whether ids that begin as he says may be of tasks that his token does not reach.
    pub(super) fn would_find_others(&self) -> bool {
        let all = auth::namespace().map(|home| namespace::whole(&home, namespace::ALL));
        auth::confined().is_some_and(|it| {
            !it.pass.only_kinds().is_empty() || all.is_none_or(|all| !it.pass.covers_queue(&all))
        })
    }

    /// Lets a list name what its caller reaches, if that is one thing; else he must.
    pub(super) fn narrow(&self, filter: &mut TaskFilter) -> Result<(), Fault> {
        let holder = auth::confined();
        if filter.queue.is_none() && holder.as_ref().is_none_or(|it| it.pass.queues.is_empty()) {
            filter.queue = auth::namespace().map(|it| namespace::whole(&it, namespace::ALL).into());
        }
        let Some(holder) = holder else { return Ok(()) };
        let within = |wish: &mut Option<Box<str>>, own: &[Box<str>]| match (&wish, own) {
            (_, []) => true,
            (Some(wish), own) => own.contains(wish),
            (None, [only]) => {
                *wish = Some(only.clone());
                true
            }
            (None, _) => false,
        };
        let named = filter.queue.as_ref().is_some_and(|it| holder.pass.covers_queue(it));
        let queue = named || within(&mut filter.queue, &holder.pass.queues);
        if within(&mut filter.kind, holder.pass.only_kinds()) && queue {
            return Ok(());
        }
        Err(auth::outside(&holder, "filter the list by a queue and type that the token allows"))
    }

    /// The same for executions of all tasks, which are known by their queue.
    pub(super) fn narrow_executions(
        &self,
        queue: Option<Box<str>>,
    ) -> Result<Option<Box<str>>, Fault> {
        let mut filter = TaskFilter { queue, ..TaskFilter::default() };
        self.narrow(&mut filter)?;
        match (filter.kind, auth::confined()) {
            (Some(_), Some(holder)) => Err(auth::outside(
                &holder,
                "it is restricted to task types, so it can list only the executions of one task",
            )),
            _ => Ok(filter.queue),
        }
    }
}

#[cfg(madsim)]
#[expect(
    clippy::unused_async,
    clippy::unnecessary_wraps,
    reason = "simulated nodes stand in the open"
)]
impl Calls {
    pub(super) const fn shown(&self, _: &TaskView) -> Result<(), Fault> {
        Ok(())
    }

    pub(super) fn still_welcome(&self) -> Result<(), Fault> {
        Ok(())
    }

    pub(super) async fn may_look_at(&self, _: &str) -> Result<Option<u64>, Fault> {
        Ok(None)
    }

    pub(super) async fn may_look_into(&self, _: &AttemptRow) -> Result<(), Fault> {
        Ok(())
    }

    pub(super) const fn would_find_others(&self) -> bool {
        false
    }

    pub(super) fn narrow(&self, _: &mut TaskFilter) -> Result<(), Fault> {
        Ok(())
    }

    pub(super) fn narrow_executions(
        &self,
        queue: Option<Box<str>>,
    ) -> Result<Option<Box<str>>, Fault> {
        Ok(queue)
    }
}
