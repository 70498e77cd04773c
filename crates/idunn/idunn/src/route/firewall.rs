//! The firewall's part of a route: an element of a named set of nftables lets clients in while the route leads somewhere.
//!
//! The operator's rules name the set and say what its elements mean. Idunn adds and removes only those whose comments name
//! one of its routes, and what there is, is asked of the kernel.

use super::{Changed, Error, Tried};
use crate::binding::Binding;
use crate::command::{Bounds, Cancel, Running};
use crate::document::text::{Endpoint, FirewallSet};
use idunn_runtime::Name;
use os_linux::child::ChildLimits;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const PROGRAM: &str = "nft";

/// How long nftables may take.
const LIMIT: Duration = Duration::from_secs(10);

/// How long what was read of a set counts for those who only look: every target does, and often while it is deployed.
const FRESH: Duration = Duration::from_secs(5);

/// The elements of a set that name a route, each with that; `None` when there is no such set.
type Elements = Option<Vec<(String, String)>>;

/// The firewall of this host, and what was read of its sets a moment ago.
#[derive(Debug, Default)]
pub struct Firewall(Mutex<BTreeMap<FirewallSet, (Instant, Elements)>>);

/// Whether clients of a binding's route could be let in. Changes nothing.
///
/// # Errors
/// When the set is not there that it names, with what it takes.
pub fn check(binding: &Binding) -> Result<(), Error> {
    match binding.route.as_ref().and_then(|route| route.firewall_set.as_ref()) {
        Some(set) if read(set)?.is_none() => Err(Error::Refused(missing(set))),
        _ => Ok(()),
    }
}

impl Firewall {
    /// Lets clients reach this endpoint of a route, and no other; or none, for which there need not be a set.
    ///
    /// # Errors
    /// When the set is not there, or cannot be changed now.
    pub fn admit(&self, set: &FirewallSet, route: &Name, endpoint: Option<&Endpoint>) -> Result<Changed, Error> {
        // Until this is done, nobody reads what is old then.
        let mut known = self.known();
        known.remove(set);
        let wanted: Vec<String> = endpoint.map(element).into_iter().collect();
        let there = match read(set)? {
            None if endpoint.is_some() => return Err(Error::Refused(missing(set))),
            there => of(&there, route),
        };
        if there == wanted {
            return Ok(Changed::No);
        }
        let remove = there.iter().map(|old| format!("delete element {set} {{ {old} }}"));
        let add = wanted.iter().map(|new| format!("add element {set} {{ {new} comment \"{route} {new}\" }}"));
        // All or nothing.
        let script: Vec<String> = remove.chain(add).collect();
        run(&[&script.join("; ")]).tried(|| format!("change the set `{set}` of the firewall"))?;
        Ok(Changed::Yes)
    }

    /// Whether clients reach exactly this endpoint of a route, as it was a moment ago.
    ///
    /// # Errors
    /// When that cannot be told.
    pub fn admits(&self, set: &FirewallSet, route: &Name, endpoint: &Endpoint) -> Result<bool, Error> {
        let mut known = self.known();
        known.retain(|_, (at, _)| at.elapsed() < FRESH);
        if !known.contains_key(set) {
            known.insert(set.clone(), (Instant::now(), read(set)?));
        }
        Ok(known.get(set).is_some_and(|(_, elements)| of(elements, route) == [element(endpoint)]))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<FirewallSet, (Instant, Elements)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn of(elements: &Elements, route: &Name) -> Vec<String> {
    let elements = elements.iter().flatten().filter(|(of, _)| of == route.as_str());
    elements.map(|(_, element)| element.clone()).collect()
}

fn read(set: &FirewallSet) -> Result<Elements, Error> {
    let listed = match run(&["--json", "list", "set", set.as_str()]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::Refused(format!("{PROGRAM} is missing: `apt-get install nftables`")));
        }
        Err(error) if error.to_string().contains("No such file") => return Ok(None),
        listed => listed.tried(|| format!("read the set `{set}` of the firewall"))?,
    };
    let listed: serde_json::Value =
        serde_json::from_str(&listed).tried(|| format!("understand what `{PROGRAM}` says of `{set}`"))?;
    let sets =
        listed["nftables"].as_array().into_iter().flatten().filter_map(|object| object["set"]["elem"].as_array());
    let comments = sets.flatten().filter_map(|element| element["elem"]["comment"].as_str()?.split_once(' '));
    Ok(Some(comments.map(|(route, element)| (route.to_owned(), element.to_owned())).collect()))
}

fn missing(set: &FirewallSet) -> String {
    let name = set.as_str().rsplit(' ').next().unwrap_or_default();
    format!(
        "the firewall has no set `{set}`: in /etc/nftables.conf, its table needs the line `set {name} {{ type ipv4_addr . \
         inet_proto . inet_service; flags interval; }}`, and its input chain `ip daddr . ip protocol . th dport @{name} accept`"
    )
}

fn element(endpoint: &Endpoint) -> String {
    let (_, stable) = endpoint.parts();
    let protocol = if endpoint.takes_datagrams() { "udp" } else { "tcp" };
    let address = if stable.ip().is_unspecified() { "0.0.0.0/0".to_owned() } else { stable.ip().to_string() };
    format!("{address} . {protocol} . {}", stable.port())
}

fn run(arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(PROGRAM);
    command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").stdin(Stdio::null());
    let bounds = Bounds::new(LIMIT, Cancel::default());
    let mut running = Running::start(&mut command, ChildLimits::default(), &bounds)?;
    let mut said = String::new();
    running.read_to_string(&mut said)?;
    match running.finish()? {
        (status, _) if status.success() => Ok(said),
        (_, complaint) => Err(io::Error::other(complaint)),
    }
}
