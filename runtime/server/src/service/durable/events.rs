//! Sends events to durable runs.

use dtask_core::api::{Event, EventOutcome, Mutation, Request};
use dtask_core::id::RunNumber;
use dtask_proto::v1;

use crate::convert::new_payload::{is_too_deep, too_deep};
use crate::convert::spec::invalid_fields;
use crate::service::idempotency::checked_request_id;
use crate::service::{Api, NotServed};

impl Api {
    pub(in crate::service) async fn send_event(
        &self,
        request: &v1::SendEventRequest,
    ) -> Result<v1::SendEventResponse, NotServed> {
        if is_too_deep(&request.value) {
            return Err(invalid_fields(&[too_deep("value")]).into());
        }
        let event = Event {
            id: request.id.as_str().into(),
            run: request.run.map(RunNumber),
            name: dtask_core::spec::durable::escape_name(&request.name).into(),
            value: request.value.clone(),
            if_waiting: request.if_waiting,
            request: checked_request_id(&request.request_id)?,
            retry: request.retry,
        };
        let outcome = match self.ask(Request::Mutate(Mutation::SendEvent(Box::new(event)))).await? {
            Some(EventOutcome::Delivered) => v1::EventOutcome::Delivered,
            Some(EventOutcome::Buffered) => v1::EventOutcome::Buffered,
            Some(EventOutcome::Repeated) => v1::EventOutcome::Repeated,
            None => return Err(self.not_live(&request.id).await.into()),
        };
        Ok(v1::SendEventResponse { outcome: outcome.into() })
    }
}
