//! Registers worker instances (P7.2), and each node's addresses and feature levels (P3.6, P15.2).

use core::time::Duration;

use crate::id::{InstanceId, NodeId};
use crate::limits;
use crate::member::{FeatureLevels, NodeInfo};
use crate::state::rows::codec;
use crate::state::rows::instances::Instance;
use crate::state::rows::tags::kind;
use crate::state::{Applied, Refusal, State};

impl State {
    pub(in crate::state::apply) fn register(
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
        match self.instances.get(id) {
            Some(known) if known.retired => self.set_retired(id, false),
            Some(_) => {}
            None if self.instances.len() >= limits::INSTANCES_MAX => return Err(Refusal::Full),
            None => {
                self.instances.insert(id, Instance::new(name, lease_ms, false));
                self.add_instance_row(id);
            }
        }
        Ok(Applied::Done)
    }

    pub(in crate::state::apply) fn retire(&mut self, id: InstanceId) -> Result<Applied, Refusal> {
        let Some(known) = self.instances.get(id) else { return Err(Refusal::UnknownInstance) };
        if known.open > 0 {
            return Err(Refusal::Running);
        }
        if !known.retired {
            self.set_retired(id, true);
        }
        self.drop_instance_if_unused(id);
        Ok(Applied::Done)
    }

    /// Removes a retired instance once no attempt in memory refers to it.
    pub(in crate::state::apply) fn drop_instance_if_unused(&mut self, id: InstanceId) {
        if self.instances.get(id).is_some_and(|known| known.retired && known.attempts == 0) {
            self.subtract_instance_row(id);
            self.instances.remove(id);
        }
    }

    fn set_retired(&mut self, id: InstanceId, retired: bool) {
        self.subtract_instance_row(id);
        if let Some(known) = self.instances.get_mut(id) {
            known.retired = retired;
        }
        self.add_instance_row(id);
    }

    fn add_instance_row(&mut self, id: InstanceId) {
        let row = self.instance_row(id);
        self.digest.add(row);
    }

    fn subtract_instance_row(&mut self, id: InstanceId) {
        let row = self.instance_row(id);
        self.digest.subtract(row);
    }

    fn instance_row(&mut self, id: InstanceId) -> u128 {
        let Some(known) = self.instances.get(id) else { return 0 };
        self.digest.row(kind::INSTANCE, |out| codec::put_instance(out, id, known))
    }

    /// Stores a node's addresses. An empty gRPC address removes the node (P13.4).
    pub(in crate::state::apply) fn set_addresses(
        &mut self,
        node: NodeId,
        grpc: &str,
        http: &str,
        levels: FeatureLevels,
    ) -> Result<Applied, Refusal> {
        if grpc.len() > limits::ADDRESS_BYTES_MAX || http.len() > limits::ADDRESS_BYTES_MAX {
            return Err(Refusal::Malformed);
        }
        let member = NodeInfo { grpc: grpc.into(), http: http.into(), levels };
        match self.members.get(&node) {
            Some(known) => {
                let row = self.digest.row(kind::MEMBER, |out| codec::put_member(out, node, known));
                self.digest.subtract(row);
            }
            None if self.members.len() >= limits::NODES_MAX => return Err(Refusal::Full),
            None => {}
        }
        if member.grpc.is_empty() {
            self.members.remove(&node);
            return Ok(Applied::Done);
        }
        let row = self.digest.row(kind::MEMBER, |out| codec::put_member(out, node, &member));
        self.digest.add(row);
        self.members.insert(node, member);
        Ok(Applied::Done)
    }
}
