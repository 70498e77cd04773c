//! `fleet.toml`, which lists the hosts that the daemon follows.

use crate::config::bindings::check_trusted;
use crate::config::document::read_bounded;
use crate::system::paths::Paths;
use crate::util::text::sanitize;
use idunn_runtime::{IdentityId, Name};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub(crate) const MAX_HOSTS: usize = 32;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Config {
    pub(crate) hosts: BTreeMap<Name, Peer>,
    /// The targets that have separate state on each host.
    pub(crate) independent_targets: BTreeSet<Name>,
}

/// Another host's daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Peer {
    pub(crate) address: SocketAddr,
    pub(crate) identity: IdentityId,
    #[serde(default)]
    pub(crate) transport: Transport,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Transport {
    #[default]
    Rudp,
    Http,
}

impl Config {
    /// Reads the file, which is optional. Leaves out the daemon's own entry, so that all hosts can share one file.
    pub(crate) fn read(paths: &Paths, own_identity: IdentityId) -> Result<Self, String> {
        let mut config = Self::read_all(paths)?;
        config.hosts.retain(|_, peer| peer.identity != own_identity);
        Ok(config)
    }

    /// Like [`Self::read`], with the daemon's own entry.
    pub(super) fn read_all(paths: &Paths) -> Result<Self, String> {
        let path = paths.configuration.join("fleet.toml");
        Self::parse(&path).map_err(|cause| format!("cannot read {}: {cause}", path.display()))
    }

    fn parse(path: &Path) -> Result<Self, String> {
        let bytes = match read_bounded(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            result => result.map_err(|error| error.to_string())?,
        };
        check_trusted(path)?;
        let text = String::from_utf8_lossy(&bytes);
        let config: Self = toml::from_str(&text).map_err(|error| describe_error(&text, &error))?;
        if config.hosts.len() > MAX_HOSTS {
            return Err(format!("list at most {MAX_HOSTS} hosts"));
        }
        Ok(config)
    }
}

fn describe_error(text: &str, error: &toml::de::Error) -> String {
    let message = sanitize(error.message());
    match error.span().and_then(|span| text.get(..span.start)) {
        Some(before) => format!("line {}: {message}", before.split('\n').count()),
        None => message,
    }
}
