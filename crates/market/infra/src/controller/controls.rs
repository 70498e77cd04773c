//! The settings of the controller that the operator can change while it runs.

use super::{Handle, State};
use atproto::Did;
use rental::{ErrorKind, Rental, Request, SecretFile};
use std::time::Duration;
use tokio::sync::{RwLock, watch};

const SUSPENDED: &str = "the operator has suspended renting (the Component infra)";

pub(super) struct Controls {
    /// Each request for a VM holds the read lock until it is stored.
    is_suspended: RwLock<bool>,
    pub(super) poll_interval: watch::Sender<Duration>,
}

impl Controls {
    pub(super) fn new(options: &crate::Options) -> Self {
        Self { is_suspended: RwLock::new(false), poll_interval: watch::Sender::new(options.poll_interval) }
    }
}

impl Handle {
    /// Stops or resumes the requests for new VMs, and waits for those in flight. Releases and the sync continue.
    pub async fn set_suspended(&self, suspended: bool) {
        let state = &self.0;
        let was_suspended = std::mem::replace(&mut *state.controls.is_suspended.write().await, suspended);
        if was_suspended && !suspended {
            for account in state.caches.accounts() {
                for key in state.caches.object_keys(&account, |_, _| true) {
                    state.queue.add(key);
                }
            }
        }
    }

    /// Replaces [`Options::poll_interval`](crate::Options::poll_interval). `None` restores it.
    pub fn set_poll_interval(&self, interval: Option<Duration>) {
        let interval = interval.unwrap_or(self.0.options.poll_interval);
        self.0.controls.poll_interval.send_if_modified(|current| std::mem::replace(current, interval) != interval);
    }
}

impl State {
    /// Requests a VM, unless the controller is suspended.
    pub(super) async fn request_vm(
        &self,
        owner: &Did,
        request: Request,
        secrets: Vec<SecretFile>,
    ) -> rental::Result<Rental> {
        let is_suspended = self.controls.is_suspended.read().await;
        if *is_suspended {
            return Err(ErrorKind::Suspended.error(SUSPENDED));
        }
        self.rentals.request_with_changing_secrets(owner, request, secrets).await
    }
}
