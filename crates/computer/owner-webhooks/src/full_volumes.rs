//! Notifies an owner when a volume becomes full and cannot grow.

use super::OwnerWebhooks;
use super::outbox::Notification;
use api::Cluster;
use api::account::{ROOT, owning_account};
use controller_runtime::Informers;
use std::sync::Arc;

pub(super) fn watch(webhooks: &Arc<OwnerWebhooks>, informers: &Informers) {
    let webhooks = Arc::downgrade(webhooks);
    informers.of::<Cluster>().store().on_change(move |change| {
        // A Cluster that is only loaded, as after a restart of the server, has no news.
        let (Some(before), Some(after)) = (&change.before, &change.after) else { return };
        let account = owning_account(&change.key.cluster).unwrap_or(ROOT);
        for volume in after.status.volumes.iter().filter(|volume| volume.full.is_some()) {
            let mut earlier = before.status.volumes.iter();
            let was_full = earlier.any(|earlier| earlier.volume == volume.volume && earlier.full.is_some());
            if !was_full && let Some(webhooks) = webhooks.upgrade() {
                webhooks.notify(account, Notification::full_volume(&change.key.name, volume));
            }
        }
    });
}
