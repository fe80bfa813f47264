//! Starts a request of a bulk action: decides which node does it, and names it for the audit log.

use dtask_client::api::{ApiError, Reason, search};
use dtask_core::grant::BulkAction;
use dtask_core::limits;
use dtask_core::member::LEVEL_5;
use dtask_proto::v1::{self, Act};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use super::run::BulkRun;
use super::selection::{Selection, spares_schedules, which};
use crate::service::idempotency::{ID_MAX, IdempotencyKey};
use crate::service::{Api, fresh_id, op};

/// The most ids that the audit record of a bulk action lists.
const IDS_NAMED_MAX: usize = 5;
/// The suffix that a task adds to the request id: a dot and its incarnation in hexadecimal.
const SUFFIX_CHARS_MAX: usize = 17;
/// The longest request id of a bulk action, in characters.
pub const REQUEST_ID_OF_BULK_MAX: usize = ID_MAX - SUFFIX_CHARS_MAX;

impl Api {
    /// Applies an action to the tasks that a filter or list of ids selects. A dry run counts them.
    pub(in crate::service) async fn act_on_tasks(
        &self,
        mut request: v1::ActOnTasksRequest,
    ) -> Result<v1::ActOnTasksResponse, ApiError> {
        self.qualify_request_id(&mut request.request_id, REQUEST_ID_OF_BULK_MAX);
        request.ids.iter_mut().for_each(|id| self.qualify_id(id));
        let IdempotencyKey(key) =
            IdempotencyKey::check(&request.request_id, REQUEST_ID_OF_BULK_MAX)?;
        request.request_id = key.unwrap_or_else(|| {
            let mut fresh = fresh_id();
            self.qualify(&mut [&mut fresh]);
            fresh
        });
        // The request may be forwarded to a leader of release 0.4.0.
        search::protect(&mut request)?;
        let sent = request.clone();
        let (which, erases) = (which(&mut request)?, request.act() == Act::Erase);
        if erases {
            self.check_may_erase().await?;
        }
        if request.dry_run {
            return BulkRun::begin(self, request, which).await?.preview().await;
        }
        if let Some(leader) = self.leader_for_bulk(spares_schedules(&request, &which)).await? {
            match self.forward::<op::ActOnTasks>(&leader, sent).await {
                // This node can follow a change of leader, task by task, if the selection is fixed.
                Err(error)
                    if error.is(Reason::OutcomeUnknown)
                        && (request.as_of.is_some() || !request.ids.is_empty()) =>
                {
                    request.retry = true
                }
                Err(error) if error.is(Reason::NoLeader) => {}
                done => return done,
            }
        }
        let mut api = self.clone();
        if api.context.bulk().is_none() {
            api.context.set_bulk(self.bulk_action(&request, &which));
            api.context.forwarded = false;
        }
        let mut response = BulkRun::begin(&api, request, which).await?.apply().await?;
        if erases && response.done > 0 {
            self.await_erasures(&mut response).await;
        }
        Ok(response)
    }

    /// The leader's address, if it should do the whole request, which is many times faster than
    /// forwarding each task. A forwarded request has no namespace.
    async fn leader_for_bulk(&self, spares_schedules: bool) -> Result<Option<String>, ApiError> {
        if self.context.forwarded || self.context.namespace.is_some() {
            return Ok(None);
        }
        let v1::Cluster { leader, node_id, nodes, level, .. } = self.cluster().await?;
        // A leader of release 0.4.0 would end the schedules that this node's preview has spared.
        if spares_schedules && level < LEVEL_5 {
            return Ok(None);
        }
        let leader = nodes.into_iter().find(|it| Some(it.id) == leader && it.id != node_id);
        Ok(leader.map(|it| it.grpc).filter(|address| !address.is_empty()))
    }

    fn bulk_action(&self, request: &v1::ActOnTasksRequest, which: &Selection) -> BulkAction {
        let mut parts =
            Vec::from_iter(self.context.namespace.iter().map(|it| format!("namespace={it}")));
        match which {
            Selection::Ids(ids) => {
                let more = if ids.len() > IDS_NAMED_MAX { ",…" } else { "" };
                parts.push(format!("ids={}{more}", ids[..ids.len().min(IDS_NAMED_MAX)].join(",")));
            }
            Selection::Matching { .. } => parts.extend(request.all.then(|| "all".into())),
        }
        let mut filter = request.filter.clone().unwrap_or_default();
        if request.act() == Act::Erase && !filter.error.is_empty() {
            filter.error = "[erased]".into();
        }
        parts.extend(describe(filter));
        let filter = parts.join(" ");
        let identity = format!("{:?} {} {filter}", self.context.caller.name(), request.request_id);
        let filter = filter[..filter.floor_char_boundary(limits::BULK_FILTER_BYTES_MAX)].into();
        // SQL has no unsigned numbers.
        BulkAction { id: xxh3_64(identity.as_bytes()) >> 1, filter }
    }
}

/// The fields that a filter sets, each as `name=JSON`.
fn describe(mut filter: v1::ListTasksRequest) -> Vec<String> {
    // The value is often the very data that is being erased.
    for field in &mut filter.payload_field {
        field.truncate(field.find('=').unwrap_or(0));
    }
    let [given, unset] = [filter, v1::ListTasksRequest::default()].map(serde_json::to_value);
    let (Ok(Value::Object(given)), Ok(unset)) = (given, unset) else { return Vec::new() };
    let set = given.iter().filter(|(name, value)| **value != unset[*name]);
    set.map(|(name, value)| format!("{name}={value}")).collect()
}
