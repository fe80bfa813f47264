//! The memory that each namespace uses, so that one team cannot fill the cluster (P12.10).
//!
//! Usage is derived, but identical on all nodes, because `apply` refuses commands based on it.
//! Tasks outside any namespace are not counted.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use crate::spec::WorkerRequirements;
use crate::spec::workflows::steps;
use crate::{limits, namespace};

/// From level 2 on, the charge for a class without worker requirements if its namespace has another
/// such class of the same type. It covers the class's memory on the leader, which is 2 to 3.5 KB.
const FURTHER_QUEUE_COST: u64 = 4 << 10;

/// The bytes charged to a namespace, in total or for one item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) bytes: u64,
    /// The part of `bytes` that holds the results of upstream tasks and steps.
    pub(crate) result_bytes: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NamespaceUsage(BTreeMap<Box<str>, Account>);

/// The usage of one namespace. It is the same at every feature level, so a raise recounts nothing.
#[derive(Debug, Default, PartialEq, Eq)]
struct Account {
    /// The total, with [`limits::CLASS_COST`] for every class.
    cost: Cost,
    /// The number of classes without worker requirements, by type. Workflows are left out.
    plain_classes: BTreeMap<Box<str>, u64>,
    /// How many of those classes are not the first of their type.
    further_queues: u64,
}

impl Cost {
    /// The cost of a match class, including its share of the leader's dispatch indexes.
    const CLASS: Self = Self { bytes: limits::CLASS_COST, result_bytes: 0 };

    /// The cost of a profile with this encoded size. It is held both encoded and decoded.
    pub(crate) const fn of_profile(bytes: usize) -> Self {
        Self { bytes: limits::RECORD_COST + 2 * bytes as u64, result_bytes: 0 }
    }
}

impl Account {
    const fn at(&self, is_discounted: bool) -> Cost {
        let reduction = if is_discounted { limits::CLASS_COST - FURTHER_QUEUE_COST } else { 0 };
        Cost { bytes: self.cost.bytes.saturating_sub(self.further_queues * reduction), ..self.cost }
    }
}

impl NamespaceUsage {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The usage of the namespace that contains the queue. With `is_discounted`, the further queues
    /// of a type count less than its first.
    pub(crate) fn of(&self, queue: &str, is_discounted: bool) -> Cost {
        self.0
            .get(namespace::of(queue))
            .map(|account| account.at(is_discounted))
            .unwrap_or_default()
    }

    pub(crate) fn all(&self, is_discounted: bool) -> impl Iterator<Item = (&str, Cost)> {
        self.0.iter().map(move |(name, account)| (&**name, account.at(is_discounted)))
    }

    pub(crate) fn add(&mut self, queue: &str, more: Cost) {
        let home = namespace::of(queue);
        if let Some(Account { cost, .. }) = self.0.get_mut(home) {
            cost.bytes += more.bytes;
            cost.result_bytes += more.result_bytes;
        } else if !home.is_empty() {
            self.0.insert(home.into(), Account { cost: more, ..Account::default() });
        }
    }

    pub(crate) fn subtract(&mut self, queue: &str, less: Cost) {
        let home = namespace::of(queue);
        let Some(Account { cost, .. }) = self.0.get_mut(home) else { return };
        cost.bytes = cost.bytes.saturating_sub(less.bytes);
        cost.result_bytes = cost.result_bytes.saturating_sub(less.result_bytes);
        if cost.bytes == 0 {
            self.0.remove(home);
        }
    }

    pub(crate) fn add_class(&mut self, queue: &str, kind: &str, needs: &WorkerRequirements) {
        self.add(queue, Cost::CLASS);
        if let Some(account) = self.account_if_plain(queue, kind, needs) {
            let count = account.plain_classes.entry(kind.into()).or_default();
            account.further_queues += u64::from(*count > 0);
            *count += 1;
        }
    }

    pub(crate) fn remove_class(&mut self, queue: &str, kind: &str, needs: &WorkerRequirements) {
        if let Some(account) = self.account_if_plain(queue, kind, needs) {
            if let Some(count) = account.plain_classes.get_mut(kind).filter(|count| **count > 1) {
                *count -= 1;
                account.further_queues -= 1;
            } else {
                account.plain_classes.remove(kind);
            }
        }
        self.subtract(queue, Cost::CLASS);
    }

    /// A class of workflows is never plain, because a plan visits each one that is ready.
    fn account_if_plain(
        &mut self,
        queue: &str,
        kind: &str,
        needs: &WorkerRequirements,
    ) -> Option<&mut Account> {
        let is_plain = kind != steps::KIND && *needs == WorkerRequirements::default();
        self.0.get_mut(namespace::of(queue)).filter(|_| is_plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_of_workflows_has_the_full_charge() {
        let mut usage = NamespaceUsage::default();
        for queue in ["shop/a", "shop/b"] {
            usage.add_class(queue, steps::KIND, &WorkerRequirements::default());
        }
        assert_eq!(usage.of("shop/a", true).bytes, 2 * limits::CLASS_COST);
    }
}
