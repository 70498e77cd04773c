//! Passes the settings of the SshGateway to the SSH server.

use super::send_if_changed;
use applications::{ComponentHandle, Root, Runtime};
use runtime::TaskSet;
use ssh_gateway::SessionSettings;
use std::time::Duration;
use tokio::sync::watch;

/// Returns the settings of new sessions, which follow the object until `tasks` shuts down.
pub(crate) fn follow(
    application: &Runtime,
    component: &ComponentHandle,
    tasks: &mut TaskSet,
) -> watch::Receiver<SessionSettings> {
    let (sender, receiver) = watch::channel(current_settings(application, component.spec().suspend));
    let application = application.clone();
    component.follow(tasks, move |spec| {
        send_if_changed(&sender, current_settings(&application, spec.suspend));
        std::future::ready(Ok(()))
    });
    receiver
}

fn current_settings(application: &Runtime, is_suspended: bool) -> SessionSettings {
    let mut roots = application.roots().into_iter();
    let Some(sessions) = roots.find_map(|root| if let Root::Ssh(root) = root { root.sessions } else { None }) else {
        return SessionSettings { is_suspended, ..SessionSettings::default() };
    };
    SessionSettings {
        is_suspended,
        vm_cpus: sessions.vm_cpus,
        vm_memory_mib: sessions.vm_memory_mib,
        session_lifetime: Duration::from_secs(sessions.limit_seconds.into()),
        idle_timeout: Duration::from_secs(sessions.idle_timeout_seconds.into()),
        keep_duration: Duration::from_secs(sessions.keep_limit_seconds.into()),
    }
}
