//! Runs a [`Server`] in the tasks of a program.

use super::Server;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use transport::tcp::Listener;

impl Server {
    /// Runs [`serve`](Self::serve) as one of `tasks`. Its failure shuts all of them down.
    pub fn spawn(&self, listener: Listener, tasks: &mut TaskSet) {
        let mut first_run = Some((self.clone(), listener, tasks.shutdown().clone()));
        tasks.spawn("api server", TaskPolicy::Fail, move || {
            let (server, listener, shutdown) = first_run.take().expect("this task is never restarted");
            async move {
                server.serve(listener, shutdown).await;
                Ok(())
            }
        });
    }

    /// Runs [`expire_events`](Self::expire_events) as one of `tasks`.
    pub fn spawn_event_expiry(&self, tasks: &mut TaskSet) {
        let (server, shutdown) = (self.clone(), tasks.shutdown().clone());
        tasks.spawn("event expiry", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (server, shutdown) = (server.clone(), shutdown.clone());
            async move {
                server.expire_events(&shutdown).await;
                Ok(())
            }
        });
    }
}
