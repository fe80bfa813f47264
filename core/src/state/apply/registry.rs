//! Registers worker instances (P7.2), and each node's addresses and feature levels (P3.6, P15.2).

use core::time::Duration;

use crate::id::{InstanceId, NodeId};
use crate::limits;
use crate::member::{FeatureLevels, NodeInfo};
use crate::state::rows::instances::Instance;
use crate::state::{Applied, Refusal, State};

impl State {
    pub(in crate::state) fn register(
        &mut self,
        id: InstanceId,
        name: &str,
        lease_ms: u32,
    ) -> Result<Applied, Refusal> {
        if id == InstanceId::SCHEDULER
            || name.len() > 4 * limits::NAME_CHARS_MAX
            || Duration::from_millis(lease_ms.into()) > limits::LEASE_TTL_MAX
        {
            return Err(Refusal::Malformed);
        }
        match self.attempts.instances().get(&id) {
            Some(known) if known.retired => self.attempts.set_retired(id, false),
            Some(_) => {}
            None if self.attempts.instances().len() >= limits::INSTANCES_MAX => {
                return Err(Refusal::Full);
            }
            None => self.attempts.add_instance(id, Instance::new(name, lease_ms, false)),
        }
        Ok(Applied::Done)
    }

    pub(in crate::state) fn retire(&mut self, id: InstanceId) -> Result<Applied, Refusal> {
        let known = self.attempts.instances().get(&id).ok_or(Refusal::UnknownInstance)?;
        if known.open > 0 {
            return Err(Refusal::Running);
        }
        self.attempts.set_retired(id, true);
        Ok(Applied::Done)
    }

    /// Stores a node's addresses. An empty gRPC address removes the node (P13.4).
    pub(in crate::state) fn set_addresses(
        &mut self,
        node: NodeId,
        grpc: &str,
        http: &str,
        levels: FeatureLevels,
    ) -> Result<Applied, Refusal> {
        if grpc.len() > limits::ADDRESS_BYTES_MAX || http.len() > limits::ADDRESS_BYTES_MAX {
            return Err(Refusal::Malformed);
        }
        let members = &mut self.cluster.members;
        if !members.contains_key(&node) && members.len() >= limits::NODES_MAX {
            return Err(Refusal::Full);
        }
        if grpc.is_empty() {
            members.remove(&node);
        } else {
            members.insert(node, NodeInfo { grpc: grpc.into(), http: http.into(), levels });
        }
        Ok(Applied::Done)
    }
}
