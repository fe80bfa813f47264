//! Plans the events that clients send to durable runs, and replies to them (P19.3).

use alloc::boxed::Box;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use crate::api::{Event, EventOutcome, Rejection, Reply};
use crate::cursor::Put;
use crate::effect::Effect;
use crate::id::{RecordRef, Ticket};
use crate::leader::origin::Origin;
use crate::leader::requests::replies::refused;
use crate::leader::{Leader, memory};
use crate::limits;
use crate::machine::Outbox;
use crate::spec::durable;
use crate::state::{Applied, Command, Refusal, RequestId, SendEvent, State};
use crate::time::Timestamp;

impl Leader {
    pub(in crate::leader) fn plan_event(
        &mut self,
        at: Timestamp,
        ticket: Ticket,
        event: &Event,
        target: RecordRef,
        out: &mut Outbox<Effect>,
    ) {
        let Event { id, run, name, value, if_waiting, .. } = event;
        if let Err(why) = check(event) {
            return out.push(Effect::reject(ticket, why));
        }
        // An awaited event lets its run continue, while a buffered one only takes memory (S157).
        let lacks_memory = self.memory.is_short() && !if_waiting;
        let (run, if_waiting, key) = (*run, *if_waiting || lacks_memory, idempotency_key(event));
        let command = Command::SendEvent(SendEvent { target, run, name, value, if_waiting, key });
        self.drafts.push(at, &command, Origin::Event { ticket, id: id.clone(), lacks_memory });
    }
}

fn check(event: &Event) -> Result<(), Rejection> {
    let invalid = |field: &str, detail| Rejection::Invalid { field: field.into(), detail };
    durable::check_name(&event.name).map_err(|detail| invalid("name", detail.into()))?;
    let (bytes, max) = (event.value.len(), limits::EVENT_BYTES_MAX);
    if bytes > max {
        let detail = alloc::format!(
            "has {bytes} bytes, but the limit is {max}; store the data elsewhere and send a \
             reference to it"
        );
        return Err(invalid("value", Box::from(detail)));
    }
    Ok(())
}

/// The event's idempotency key, with a hash of its content (P8.3).
pub(in crate::leader) fn idempotency_key(event: &Event) -> Option<RequestId<'_>> {
    let request = event.request.as_deref()?;
    let mut content = Vec::new();
    content.put_u8(4);
    content.put_option(event.run, |content, run| content.put_u32(run.0));
    content.put_text(&event.name);
    content.put_u64(xxh3_64(&event.value));
    content.put_text(&event.id);
    Some(RequestId { request, content: xxh3_64(&content), is_resend: event.retry })
}

pub(in crate::leader) fn event_reply(
    id: &str,
    answer: Applied,
    lacks_memory: bool,
    state: &State,
) -> Reply {
    match answer {
        Applied::Refused(Refusal::NotWaiting) if lacks_memory => {
            Reply::Rejected(memory::rejection("events for which no run waits yet"))
        }
        Applied::EventSent { delivered: true } => Reply::Event(EventOutcome::Delivered),
        Applied::EventSent { delivered: false } => Reply::Event(EventOutcome::Buffered),
        Applied::Refused(Refusal::NotFound) => Reply::missing(id, state),
        Applied::Refused(refusal) => {
            let task = state.find(id).and_then(|task| state.task_summary(task));
            refused(id, refusal, task.map(|task| task.status), state)
        }
        _ => Reply::Event(EventOutcome::Repeated),
    }
}
