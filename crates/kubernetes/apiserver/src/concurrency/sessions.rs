//! Tracks which connections use which clusters, so that their open requests can be ended when access is revoked.
//!
//! A *session* is one connection's access to one of the hosted (logical) clusters. Access is revoked when a user
//! account is suspended, a cluster is stopped or deleted, a node is released, or a client certificate of the cluster's
//! owner is revoked.
//!
//! A connection registers a session *before* it checks its access in the store, and a revocation ends sessions *after*
//! it commits. Either the check sees the revocation, or the revocation sees the session. A session that has not ended
//! therefore needs no further checks.

use super::socket::CloseHandle;
use parking_lot::Mutex;
use runtime::Shutdown;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

/// Selects the sessions to end.
#[derive(Clone, Debug)]
pub(crate) enum Revocation {
    /// All sessions in the clusters and workspaces of this account ID. For `root`, only those of recorded certificates.
    Account(String),
    /// All sessions in this logical cluster.
    Cluster(String),
    /// The sessions of the owner certificate with this serial number, and of the credentials derived from it.
    Certificate(String),
    /// The sessions of a node, and of the tokens of its Pods.
    Node { cluster: String, node: String },
    /// Every session.
    All,
}

/// The cluster and credentials whose revocation makes the server end a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) cluster: String,
    /// The serial number of the owner certificate that the client presents, or from which its credential is derived.
    pub(crate) serial: Option<String>,
    /// The own account of a member, whose suspension also ends the session.
    pub(crate) member_account: Option<String>,
    /// The node that holds the credential.
    pub(crate) node: Option<String>,
    /// Whether the session continues when its cluster is stopped or its account is suspended.
    pub(crate) outlasts_cluster: bool,
}

impl Scope {
    fn matches(&self, revocation: &Revocation) -> bool {
        match revocation {
            Revocation::Account(_) | Revocation::Cluster(_) if self.outlasts_cluster => false,
            Revocation::Account(account) if self.member_account.as_ref() == Some(account) => true,
            Revocation::Account(account) => match api::account::owning_account(&self.cluster) {
                Some(owner) => owner == account,
                None => account == api::account::ROOT && self.serial.is_some(),
            },
            Revocation::Cluster(cluster) => self.cluster == *cluster,
            Revocation::Certificate(serial) => self.serial.as_ref() == Some(serial),
            Revocation::Node { cluster, node } => self.cluster == *cluster && self.node.as_ref() == Some(node),
            Revocation::All => true,
        }
    }
}

/// All open sessions, keyed by their memory address. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions(Arc<Mutex<BTreeMap<usize, Weak<Session>>>>);

/// One connection's access to one logical cluster. It is unregistered on drop.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) ended: Shutdown,
    scope: Scope,
    /// The socket to close when the session ends. It is set once the session has served a watch or a stream. Without
    /// it, the connection stays open and its requests get an error response.
    socket: Mutex<Option<CloseHandle>>,
    sessions: Sessions,
}

impl Sessions {
    pub(crate) fn register(&self, scope: Scope) -> Arc<Session> {
        let session =
            Arc::new(Session { ended: Shutdown::new(), scope, socket: Mutex::default(), sessions: self.clone() });
        self.0.lock().insert(Arc::as_ptr(&session).addr(), Arc::downgrade(&session));
        session
    }

    pub(crate) fn end(&self, revocation: &Revocation) {
        // Collect first, because dropping a session takes the same lock.
        let sessions: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        sessions.iter().filter(|session| session.scope.matches(revocation)).for_each(|session| session.end());
    }
}

impl Session {
    fn end(&self) {
        self.ended.trigger();
        self.socket.lock().iter().for_each(CloseHandle::close);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.sessions.0.lock().remove(&std::ptr::from_ref(self).addr());
    }
}

/// The sessions of one connection. With bearer tokens, a connection can use several clusters.
#[derive(Debug, Default)]
pub(crate) struct ConnectionSessions {
    pub(crate) socket: OnceLock<CloseHandle>,
    /// The newest session, and all that have served a stream.
    sessions: Mutex<Vec<Arc<Session>>>,
}

impl ConnectionSessions {
    pub(crate) fn get(&self, scope: &Scope) -> Option<Arc<Session>> {
        let sessions = self.sessions.lock();
        let mut open = sessions.iter().filter(|session| !session.ended.is_triggered());
        open.find(|session| session.scope == *scope).cloned()
    }

    /// Caches a session that has passed the access check.
    pub(crate) fn insert(&self, session: &Arc<Session>) {
        let mut sessions = self.sessions.lock();
        sessions.retain(|other| !Arc::ptr_eq(other, session) && other.socket.lock().is_some());
        sessions.push(Arc::clone(session));
    }

    /// Closes the connection when `session` ends, or now if it has ended.
    pub(crate) fn close_with(&self, session: &Arc<Session>) {
        *session.socket.lock() = self.socket.get().cloned();
        self.insert(session);
        if session.ended.is_triggered() {
            session.end();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_without_streams_keeps_one_session() {
        let (sessions, connection) = (Sessions::default(), ConnectionSessions::default());
        let scope = |cluster: &str| Scope { cluster: cluster.to_owned(), ..Scope::default() };
        for cluster in ["a", "b", "c"] {
            connection.insert(&sessions.register(scope(cluster)));
        }
        assert_eq!(sessions.0.lock().len(), 1);
        assert!(connection.get(&scope("c")).is_some());
        sessions.end(&Revocation::Cluster("c".into()));
        assert!(connection.get(&scope("c")).is_none());
        drop(connection);
        assert!(sessions.0.lock().is_empty());
    }
}
