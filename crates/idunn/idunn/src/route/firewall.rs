//! Opens the firewall for active routes by adding their endpoints to an nftables set.
//!
//! The operator's rules define the set and its meaning. Idunn changes only the elements whose comment names one of its
//! routes, and reads the current elements from the kernel.
//!
//! A route is the proxy that forwards a service's client-facing address (its endpoint) to the current process.

use super::{Changed, Error};
use crate::config::binding::Binding;
use crate::config::document::text::{Endpoint, FirewallSet};
use crate::system::command::{CancelToken, Deadline, Subprocess};
use idunn_runtime::Name;
use os_linux::child::ChildLimits;
use parking_lot::{Mutex, MutexGuard};
use runtime::IoContext;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const PROGRAM: &str = "nft";

const NFT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a set's elements are cached. They are read for every service, and frequently during a deployment.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// The (route, element) pairs of a set, or `None` if the set does not exist.
type Elements = Option<Vec<(String, String)>>;

/// The host's firewall, with a cache of recently read sets.
#[derive(Debug, Default)]
pub struct Firewall(Mutex<BTreeMap<FirewallSet, (Instant, Elements)>>);

/// Checks that the configured firewall set exists.
///
/// # Errors
/// Fails if it does not. The message shows the rules to add.
pub(crate) fn check(binding: &Binding) -> Result<(), Error> {
    match binding.route.as_ref().and_then(|route| route.firewall_set.as_ref()) {
        Some(set) if read_set(set)?.is_none() => Err(Error::Refused(missing_set_message(set))),
        _ => Ok(()),
    }
}

impl Firewall {
    /// Makes `endpoint` the route's only element in the set. `None` removes its elements, and tolerates a missing set.
    pub fn set_allowed(&self, set: &FirewallSet, route: &Name, endpoint: Option<&Endpoint>) -> Result<Changed, Error> {
        // Hold the lock during the change, so that no reader caches stale elements.
        let mut cache = self.cache();
        cache.remove(set);
        let desired: Vec<String> = endpoint.map(set_element).into_iter().collect();
        let current = match read_set(set)? {
            None if endpoint.is_some() => return Err(Error::Refused(missing_set_message(set))),
            current => elements_of(&current, route),
        };
        if current == desired {
            return Ok(Changed::No);
        }
        let remove = current.iter().map(|old| format!("delete element {set} {{ {old} }}"));
        let add = desired.iter().map(|new| format!("add element {set} {{ {new} comment \"{route} {new}\" }}"));
        // One invocation of `nft` is one atomic transaction.
        let script: Vec<String> = remove.chain(add).collect();
        run_nft(&[&script.join("; ")]).with_context(|| format!("change the set `{set}` of the firewall"))?;
        Ok(Changed::Yes)
    }

    /// Whether `endpoint` is the route's only element in the set. The result may be cached.
    pub fn is_allowed(&self, set: &FirewallSet, route: &Name, endpoint: &Endpoint) -> Result<bool, Error> {
        let mut cache = self.cache();
        cache.retain(|_, (read_at, _)| read_at.elapsed() < CACHE_TTL);
        if !cache.contains_key(set) {
            cache.insert(set.clone(), (Instant::now(), read_set(set)?));
        }
        Ok(cache.get(set).is_some_and(|(_, elements)| elements_of(elements, route) == [set_element(endpoint)]))
    }

    fn cache(&self) -> MutexGuard<'_, BTreeMap<FirewallSet, (Instant, Elements)>> {
        self.0.lock()
    }
}

fn elements_of(elements: &Elements, route: &Name) -> Vec<String> {
    let elements = elements.iter().flatten().filter(|(owner, _)| owner == route.as_str());
    elements.map(|(_, element)| element.clone()).collect()
}

fn read_set(set: &FirewallSet) -> Result<Elements, Error> {
    let listing = match run_nft(&["--json", "list", "set", set.as_str()]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::Refused(format!("{PROGRAM} is missing: `apt-get install nftables`")));
        }
        Err(error) if error.to_string().contains("No such file") => return Ok(None),
        listing => listing.with_context(|| format!("read the set `{set}` of the firewall"))?,
    };
    let listing: serde_json::Value =
        serde_json::from_str(&listing).with_context(|| format!("parse the output of `{PROGRAM}` for `{set}`"))?;
    let sets =
        listing["nftables"].as_array().into_iter().flatten().filter_map(|object| object["set"]["elem"].as_array());
    let comments = sets.flatten().filter_map(|element| element["elem"]["comment"].as_str()?.split_once(' '));
    Ok(Some(comments.map(|(route, element)| (route.to_owned(), element.to_owned())).collect()))
}

fn missing_set_message(set: &FirewallSet) -> String {
    let name = set.as_str().rsplit(' ').next().unwrap_or_default();
    format!(
        "the firewall has no set `{set}`: in /etc/nftables.conf, its table needs the line `set {name} {{ type ipv4_addr . \
         inet_proto . inet_service; flags interval; }}`, and its input chain `ip daddr . ip protocol . th dport @{name} accept`"
    )
}

fn set_element(endpoint: &Endpoint) -> String {
    let listen_address = endpoint.address();
    let protocol = if endpoint.is_udp() { "udp" } else { "tcp" };
    let address =
        if listen_address.ip().is_unspecified() { "0.0.0.0/0".to_owned() } else { listen_address.ip().to_string() };
    format!("{address} . {protocol} . {}", listen_address.port())
}

fn run_nft(arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    let deadline = Deadline::new(NFT_TIMEOUT, CancelToken::default());
    let mut nft = Subprocess::start(&mut command, ChildLimits::default(), &deadline)?;
    let mut output = String::new();
    nft.read_to_string(&mut output)?;
    match nft.finish()? {
        (status, _) if status.success() => Ok(output),
        (_, stderr) => Err(io::Error::other(stderr)),
    }
}
