//! The stages of a machine's [suspension](node_api::suspension).
//!
//! | State | Containers and API requests | Tunnel | Next state |
//! | --- | --- | --- | --- |
//! | `Running` | run | open | `Frozen`, on `POST /freeze` |
//! | `Frozen` | paused | open | `Running`, on `POST /thaw`; `Suspended`, at the provider's request |
//! | `Suspended` | paused | closed | `Running`, at the provider's request |

use tokio::sync::watch;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    #[default]
    Running,
    Frozen,
    Suspended,
}

/// The state of one machine. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Power(watch::Sender<State>);

impl Power {
    pub(crate) fn state(&self) -> State {
        *self.0.borrow()
    }

    /// Changes the state if it is `from`. Returns whether it is `to` afterwards.
    pub(crate) fn change(&self, from: State, to: State) -> bool {
        self.0.send_if_modified(|state| {
            let is_expected = *state == from;
            if is_expected {
                *state = to;
            }
            is_expected
        });
        self.state() == to
    }

    pub(crate) async fn until(&self, state: State) {
        // `self` keeps the channel open.
        let _ = self.0.subscribe().wait_for(|current| *current == state).await;
    }

    pub(crate) async fn until_not(&self, state: State) {
        let _ = self.0.subscribe().wait_for(|current| *current != state).await;
    }

    /// Polls `work` only while the machine is running.
    pub(crate) async fn pausable<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            self.until(State::Running).await;
            tokio::select! {
                biased;
                () = self.until_not(State::Running) => {}
                output = &mut work => return output,
            }
        }
    }

    /// Cancels `work` when the machine is suspended, which ends a VM's connections.
    pub(crate) async fn unless_suspended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.until(State::Suspended) => None,
            output = work => Some(output),
        }
    }
}
