//! Registered worker instances (P7.2). A retired instance is kept until history has stored all its
//! attempts, because their rows include its name.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use crate::id::InstanceId;

/// One lifetime of a worker process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) name: Box<str>,
    /// The lease duration that the worker requested, or 0 for the default.
    pub(crate) lease_ms: u32,
    /// A retired instance gets no new attempts.
    pub(crate) retired: bool,
    /// The number of open attempts. Derived.
    pub(crate) open: u32,
    /// The number of attempts in memory, including closed ones. Derived.
    pub(crate) attempts: u32,
}

impl Instance {
    pub(crate) fn new(name: &str, lease_ms: u32, retired: bool) -> Self {
        Self { name: name.into(), lease_ms, retired, open: 0, attempts: 0 }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Instances(BTreeMap<InstanceId, Instance>);

impl Instances {
    pub(crate) fn get(&self, id: InstanceId) -> Option<&Instance> {
        self.0.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: InstanceId) -> Option<&mut Instance> {
        self.0.get_mut(&id)
    }

    /// Whether the instance is registered and may get new attempts.
    pub(crate) fn accepts(&self, id: InstanceId) -> bool {
        self.0.get(&id).is_some_and(|instance| !instance.retired)
    }

    pub(crate) fn insert(&mut self, id: InstanceId, known: Instance) {
        self.0.insert(id, known);
    }

    pub(crate) fn remove(&mut self, id: InstanceId) {
        self.0.remove(&id);
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (InstanceId, &Instance)> {
        self.0.iter().map(|(&id, instance)| (id, instance))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}
