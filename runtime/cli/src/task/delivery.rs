//! Warns when no connected worker can deliver notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::spec::conditions::{NO_DEFAULT_NOTIFY, NOTIFY_KIND, NOTIFY_QUEUE};
use dtask_core::spec::settings::{NODE_EVENT, TROUBLE_EVENT};
use dtask_proto::v1;

use crate::client::Client;
use crate::show::out;

/// The check is advice, so it gives up after this long.
const CHECK_MAX: Duration = Duration::from_secs(2);

/// The notifications that some tasks or settings ask for.
#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The queues that need a worker.
    queues: BTreeSet<String>,
    /// A task relies on the cluster's default notifications, if there are any.
    uses_defaults: bool,
}

impl Delivery {
    pub(crate) fn of_tasks<'a>(specs: impl IntoIterator<Item = &'a v1::TaskSpec>) -> Self {
        let mut delivery = Self::default();
        for spec in specs {
            delivery.uses_defaults |= spec.notify.is_empty();
            if spec.notify.keys().any(|event| event != NO_DEFAULT_NOTIFY.0) {
                delivery.queues.insert(namespace::qualify(namespace::of(&spec.id), NOTIFY_QUEUE));
            }
        }
        delivery
    }

    pub(crate) fn of_settings(settings: &v1::Settings) -> Self {
        let queue = (!settings.notify.is_empty()).then(|| NOTIFY_QUEUE.to_owned());
        Self { queues: queue.into_iter().collect(), uses_defaults: false }
    }

    /// Prints a warning for each queue without a worker. Prints nothing if the cluster cannot tell.
    pub(crate) async fn warn(self, client: &Client) {
        let unserved = tokio::time::timeout(CHECK_MAX, self.unserved(client)).await;
        for queue in unserved.ok().flatten().unwrap_or_default() {
            out::note(&format!(
                "warning: notifications cannot be delivered yet, because no connected worker \
                 handles type {NOTIFY_KIND} in queue {queue}\nhint: start a worker with `dtask \
                 work --allow-http URL-PREFIX`, where the prefix covers the notification URL"
            ));
        }
    }

    async fn unserved(mut self, client: &Client) -> Option<BTreeSet<String>> {
        if self.uses_defaults && has_default_notifications(client).await {
            self.queues.insert(NOTIFY_QUEUE.to_owned());
        }
        if self.queues.is_empty() {
            return None;
        }
        let list = client.call(ResendPolicy::Read, async |mut to| {
            to.workers.list_workers(v1::ListWorkersRequest {}).await
        });
        let mut workers = list.await.ok()?.workers;
        workers.retain(|it| {
            it.connected && !it.draining && it.types.iter().any(|kind| kind == NOTIFY_KIND)
        });
        self.queues
            .retain(|queue| !workers.iter().any(|it| namespace::matches_any(&it.queues, queue)));
        Some(self.queues)
    }
}

/// False also if the client may not read the settings.
async fn has_default_notifications(client: &Client) -> bool {
    let read = client.call(ResendPolicy::Read, async |mut to| {
        to.cluster.get_settings(v1::GetSettingsRequest {}).await
    });
    read.await.is_ok_and(|settings| {
        settings.notify.keys().any(|event| event != NODE_EVENT && event != TROUBLE_EVENT)
    })
}
