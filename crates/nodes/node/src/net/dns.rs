//! The records of the cluster's DNS domain and of its reverse zones. Does no I/O.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::{A, CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

const TTL_SECONDS: u32 = 5;
/// The version of the Kubernetes DNS specification that the zone implements.
const SCHEMA_VERSION: &str = "1.1.0";
/// A longer chain of ExternalName Services is treated as a loop.
const MAX_ALIASES: usize = 8;

/// The cluster's records. All names are lower case and relative to the cluster domain, such as `web.default.svc`.
#[derive(Debug, Default)]
pub(crate) struct Zone {
    domain: Name,
    /// The ranges whose reverse lookups are never forwarded.
    reverse_ranges: Vec<Ipv4Net>,
    /// Also has an empty entry for each ancestor of a name.
    records: BTreeMap<String, BTreeSet<Entry>>,
    /// Addresses for names that have no other record. Their ancestors get no entry: with `api.example.com`, an empty
    /// answer for `example.com` would end musl's search before it tries the public name.
    fallbacks: BTreeMap<String, BTreeSet<Entry>>,
    pointers: BTreeMap<Ipv4Addr, BTreeSet<String>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Entry {
    Address(Ipv4Addr),
    /// A CNAME record, whose target is an absolute name.
    Alias(String),
    Srv {
        port: u16,
        host: String,
    },
}

enum Lookup {
    Found(Vec<RData>),
    NoSuchName,
    OutsideZone,
}

impl Zone {
    pub(super) fn new(domain: &str, reverse_ranges: Vec<Ipv4Net>) -> Self {
        Self { domain: absolute_name(domain).unwrap_or_default(), reverse_ranges, ..Self::default() }
    }

    pub(super) fn add_address(&mut self, name: &str, address: Ipv4Addr) {
        self.add(name, Entry::Address(address));
    }

    pub(super) fn add_fallback_address(&mut self, name: String, address: Ipv4Addr) {
        self.fallbacks.entry(name).or_default().insert(Entry::Address(address));
    }

    pub(super) fn add_alias(&mut self, name: &str, absolute_target: &str) {
        self.add(name, Entry::Alias(absolute_target.to_owned()));
    }

    pub(super) fn add_srv(&mut self, name: &str, port: u16, host: &str) {
        self.add(name, Entry::Srv { port, host: host.to_owned() });
    }

    pub(super) fn add_pointer(&mut self, address: Ipv4Addr, name: &str) {
        self.pointers.entry(address).or_default().insert(name.to_owned());
    }

    fn add(&mut self, mut name: &str, entry: Entry) {
        self.records.entry(name.to_owned()).or_default().insert(entry);
        while let Some((_, parent)) = name.split_once('.').filter(|(_, parent)| !self.records.contains_key(*parent)) {
            self.records.insert(parent.to_owned(), BTreeSet::new());
            name = parent;
        }
    }

    /// Adds the zone's answer to `response`, following aliases. Returns the name that is left for the upstream resolver,
    /// if `name` or the target of an alias is outside the zone.
    pub(super) fn answer(&self, mut name: Name, record_type: RecordType, response: &mut Message) -> Option<Name> {
        let is_requested = |data: &RData| record_type == RecordType::ANY || data.record_type() == record_type;
        for _ in 0..=MAX_ALIASES {
            let mut found = match self.lookup(&name) {
                Lookup::OutsideZone => return Some(name),
                Lookup::Found(found) => found,
                Lookup::NoSuchName => {
                    response.metadata.response_code = ResponseCode::NXDomain;
                    Vec::new()
                }
            };
            if let [alias @ RData::CNAME(CNAME(target))] = found.as_slice()
                && !is_requested(alias)
            {
                response.add_answer(record(&name, alias.clone()));
                name = target.clone();
                continue;
            }
            found.retain(is_requested);
            if found.is_empty() && self.domain.zone_of(&name) {
                // The SOA record tells clients how long they may cache a negative answer.
                response.add_authority(record(&self.domain, self.start_of_authority()));
            }
            let srv_targets: BTreeSet<_> = found.iter().filter_map(srv_target).collect();
            for target in srv_targets {
                if let Lookup::Found(entries) = self.lookup(target) {
                    let addresses = entries.into_iter().filter(|data| matches!(data, RData::A(_)));
                    response.add_additionals(addresses.map(|data| record(target, data)));
                }
            }
            response.add_answers(found.into_iter().map(|data| record(&name, data)));
            return None;
        }
        response.metadata.response_code = ResponseCode::ServFail;
        response.answers.clear();
        None
    }

    fn lookup(&self, name: &Name) -> Lookup {
        if !self.domain.zone_of(name) {
            return self.reverse_lookup(name);
        }
        let labels = name.iter().take(name.iter().len() - self.domain.iter().len());
        let labels: Vec<_> = labels.map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
        let found = match labels.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
            [] => Some(vec![self.start_of_authority()]),
            ["dns-version"] => TXT::try_from(SCHEMA_VERSION.to_owned()).ok().map(|text| vec![RData::TXT(text)]),
            ["svc" | "pod"] => Some(Vec::new()),
            [address, _, "pod"] => address.replace('-', ".").parse().ok().map(|address| vec![RData::A(A(address))]),
            _ => {
                let relative_name = labels.join(".");
                let entries = self.records.get(&relative_name).or_else(|| self.fallbacks.get(&relative_name));
                entries.map(|entries| self.record_data(entries))
            }
        };
        found.map_or(Lookup::NoSuchName, Lookup::Found)
    }

    fn reverse_lookup(&self, name: &Name) -> Lookup {
        let network = name.parse_arpa_name().ok().filter(|network| network.prefix_len() == 32);
        let Some(IpAddr::V4(address)) = network.map(|network| network.addr()) else { return Lookup::OutsideZone };
        match self.pointers.get(&address) {
            Some(hosts) => {
                Lookup::Found(hosts.iter().filter_map(|host| self.qualify(host)).map(PTR).map(RData::PTR).collect())
            }
            None if self.reverse_ranges.iter().any(|range| range.contains(&address)) => Lookup::NoSuchName,
            None => Lookup::OutsideZone,
        }
    }

    /// Skips entries whose target is not a valid DNS name.
    fn record_data(&self, entries: &BTreeSet<Entry>) -> Vec<RData> {
        let srv_count = entries.iter().filter(|entry| matches!(entry, Entry::Srv { .. })).count();
        let weight = u16::try_from(100 / srv_count.clamp(1, 100)).unwrap_or(1);
        let to_data = |entry: &Entry| match entry {
            Entry::Address(address) => Some(RData::A(A(*address))),
            Entry::Alias(target) => Some(RData::CNAME(CNAME(absolute_name(target)?))),
            Entry::Srv { port, host } => Some(RData::SRV(SRV::new(0, weight, *port, self.qualify(host)?))),
        };
        entries.iter().filter_map(to_data).collect()
    }

    fn qualify(&self, relative_name: &str) -> Option<Name> {
        Name::from_ascii(relative_name).ok()?.append_domain(&self.domain).ok()
    }

    fn start_of_authority(&self) -> RData {
        let [server, contact] = ["ns.dns", "hostmaster"].map(|name| self.qualify(name).unwrap_or_default());
        // The zone has no secondary servers, so its serial number and transfer intervals are arbitrary.
        RData::SOA(SOA::new(server, contact, 1, 7200, 1800, 86_400, TTL_SECONDS))
    }
}

fn srv_target(data: &RData) -> Option<&Name> {
    match data {
        RData::SRV(srv) => Some(&srv.target),
        _ => None,
    }
}

fn absolute_name(name: &str) -> Option<Name> {
    Name::from_ascii(format!("{}.", name.trim_end_matches('.'))).ok()
}

fn record(name: &Name, data: RData) -> Record {
    Record::from_rdata(name.clone(), TTL_SECONDS, data)
}
