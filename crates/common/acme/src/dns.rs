//! Publishes the TXT records of DNS-01 challenges.

mod hook;
mod name_server;
mod rfc2136;

use crate::{BoxError, Error};
use hook::Hook;
use name_server::NameServer;
use rfc2136::Rfc2136;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The time limit for adding or removing one record.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// A way to change the records of a DNS zone.
pub struct DnsProvider {
    driver: Driver,
    pub(crate) propagation_delay: Duration,
}

enum Driver {
    Rfc2136(Rfc2136),
    Hook(Hook),
    NameServer(NameServer),
}

#[derive(Clone, Copy)]
pub(crate) enum Change {
    Add,
    Remove,
}

/// The response to one challenge.
pub(crate) struct TxtRecord {
    /// The fully qualified name, with its final dot.
    name: String,
    value: String,
}

impl TxtRecord {
    /// Returns the record that proves control of `name`. A wildcard has the record of its parent.
    pub(crate) fn new(name: &str, value: String) -> Self {
        Self { name: challenge_name(name), value }
    }
}

fn challenge_name(name: &str) -> String {
    format!("_acme-challenge.{}.", name.trim_start_matches("*."))
}

impl DnsProvider {
    /// Sends dynamic updates (RFC 2136) over TCP to `server`, a host with an optional port. `key_file` is the text of a
    /// TSIG key in BIND's format.
    pub fn rfc2136(server: &str, key_file: &str) -> Result<Self, Error> {
        let driver = Rfc2136::new(server, key_file).map_err(Error::Dns)?;
        Ok(Self { driver: Driver::Rfc2136(driver), propagation_delay: Duration::ZERO })
    }

    /// Runs `program`, without a shell. It gets `arguments`, then `present` or `cleanup`, the record's name with its
    /// final dot, and the record's value.
    pub fn hook(program: PathBuf, arguments: Vec<String>) -> Self {
        Self { driver: Driver::Hook(Hook { program, arguments }), propagation_delay: Duration::ZERO }
    }

    /// Answers the authority's queries itself, over UDP and TCP on `addresses`, which it binds only during an order. An NS
    /// record must delegate `_acme-challenge.NAME` to `host`. Orders with this provider must not overlap.
    ///
    /// # Errors
    /// Fails if `host` is not a DNS name.
    pub fn name_server(host: &str, addresses: Vec<SocketAddr>) -> Result<Self, Error> {
        let driver = NameServer::new(host, addresses).map_err(Error::Dns)?;
        Ok(Self { driver: Driver::NameServer(driver), propagation_delay: Duration::ZERO })
    }

    /// Waits this long after adding a record, so that it reaches all name servers before the authority queries one.
    pub fn with_propagation_delay(self, propagation_delay: Duration) -> Self {
        Self { propagation_delay, ..self }
    }

    /// Runs the order of `name`, and answers queries meanwhile if this provider is a name server.
    pub(crate) async fn while_serving<T>(
        &self,
        name: &str,
        order: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let Driver::NameServer(server) = &self.driver else { return order.await };
        let zone = challenge_name(name);
        tokio::select! {
            // A port that is in use must fail before the order is placed.
            biased;
            Err(error) = server.serve(&zone) => Err(Error::Dns(error)),
            result = order => result,
        }
    }

    pub(crate) async fn apply(&self, change: Change, record: &TxtRecord) -> Result<(), BoxError> {
        let applied = async {
            match &self.driver {
                Driver::Rfc2136(server) => server.apply(change, record).await,
                Driver::Hook(hook) => hook.apply(change, record).await,
                Driver::NameServer(server) => {
                    server.apply(change, record);
                    Ok(())
                }
            }
        };
        let result = tokio::time::timeout(CHANGE_TIMEOUT, applied).await;
        result.map_err(|_| format!("the change of {} took more than {CHANGE_TIMEOUT:?}", record.name))?
    }
}
