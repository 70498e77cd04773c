//! Resolves cluster DNS queries against a zone of Services. Does no I/O.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// Maximum size of a UDP response without EDNS.
const DEFAULT_MAX_UDP_BYTES: usize = 512;
const TTL_SECONDS: u32 = 5;
const HEADER_BYTES: usize = 12;
/// The QR bit in the third byte of the header.
const RESPONSE_FLAG: u8 = 0x80;
/// A compression pointer to the name in the question, which directly follows the header.
const QUESTION_NAME_POINTER: [u8; 2] = [0xc0, 12];
const NO_ERROR: u8 = 0;
const FORMAT_ERROR: u8 = 1;
const NXDOMAIN: u8 = 3;
const CLASS_IN: u16 = 1;
const TYPE_A: u16 = 1;
const TYPE_CNAME: u16 = 5;
const TYPE_AAAA: u16 = 28;
const TYPE_SRV: u16 = 33;
const TYPE_OPT: u16 = 41;
const TYPE_ANY: u16 = 255;

/// An endpoint behind a headless Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Endpoint {
    pub(crate) hostname: Option<String>,
    pub(crate) address: Ipv4Addr,
}

/// A named Service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedPort {
    pub(crate) name: String,
    /// `tcp` or `udp`.
    pub(crate) protocol: &'static str,
    pub(crate) port: u16,
}

/// The target of a Service's DNS name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// A cluster IP.
    Address(Ipv4Addr),
    /// The endpoints of a headless Service.
    Headless(Vec<Endpoint>),
    /// The `externalName` of a Service.
    Name(String),
}

/// A Service in DNS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) target: Target,
    pub(crate) ports: Vec<NamedPort>,
}

/// The records of the cluster domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Zone {
    /// The cluster domain in lower case, such as `cluster.local`.
    pub(crate) domain: String,
    /// The Services, keyed by namespace and name.
    pub(crate) services: BTreeMap<(String, String), Record>,
}

/// The result of handling a query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Send this response.
    Reply(Vec<u8>),
    /// Forward the query, because the name is outside the cluster domain.
    Forward,
    /// Ignore the message, because it is not a query.
    Drop,
}

#[derive(Debug, PartialEq, Eq)]
enum RecordSet {
    Addresses(Vec<Ipv4Addr>),
    Alias(String),
    /// SRV records, each with a port, a target name and the target's address.
    Ports(Vec<(u16, String, Ipv4Addr)>),
}

struct Question {
    name: String,
    record_type: u16,
    /// The offset after the question section.
    end: usize,
    max_udp_bytes: usize,
}

/// Answers a query from the zone. A UDP response is truncated to the client's size limit.
pub(crate) fn handle_query(query: &[u8], zone: &Zone, is_udp: bool) -> Outcome {
    if query.len() < HEADER_BYTES || query[2] & RESPONSE_FLAG != 0 {
        return Outcome::Drop;
    }
    let Some(question) = parse_question(query) else {
        return Outcome::Reply(build_response(query, HEADER_BYTES, FORMAT_ERROR, &[], 0, false));
    };
    let max_bytes = if is_udp { question.max_udp_bytes } else { usize::from(u16::MAX) };
    let name = question.name.to_ascii_lowercase();
    let Some(relative_name) = strip_domain(&name, &zone.domain) else { return Outcome::Forward };
    let Some(record_set) = zone.find(relative_name) else {
        return Outcome::Reply(build_response(query, question.end, NXDOMAIN, &[], 0, false));
    };
    let mut records = Vec::new();
    match record_set {
        RecordSet::Addresses(addresses) if matches!(question.record_type, TYPE_A | TYPE_ANY) => {
            records.extend(
                addresses.iter().map(|address| encode_record(&QUESTION_NAME_POINTER, TYPE_A, &address.octets())),
            );
        }
        RecordSet::Alias(target) if matches!(question.record_type, TYPE_A | TYPE_AAAA | TYPE_CNAME | TYPE_ANY) => {
            records
                .extend(encode_name(&target).map(|target| encode_record(&QUESTION_NAME_POINTER, TYPE_CNAME, &target)));
        }
        RecordSet::Ports(ports) if matches!(question.record_type, TYPE_SRV | TYPE_ANY) => {
            for (port, target, _) in &ports {
                let weight = u16::try_from(100 / ports.len().max(1)).unwrap_or(1);
                if let Some(target) = encode_name(target) {
                    // SRV data: priority 0, weight, port and target.
                    let mut data = vec![0, 0];
                    data.extend_from_slice(&weight.to_be_bytes());
                    data.extend_from_slice(&port.to_be_bytes());
                    data.extend_from_slice(&target);
                    records.push(encode_record(&QUESTION_NAME_POINTER, TYPE_SRV, &data));
                }
            }
        }
        _ => {}
    }
    let mut answers = Vec::new();
    let mut answer_count = 0u16;
    let mut truncated = false;
    for bytes in records {
        if question.end + answers.len() + bytes.len() > max_bytes {
            truncated = true;
            break;
        }
        answers.extend(bytes);
        answer_count += 1;
    }
    Outcome::Reply(build_response(query, question.end, NO_ERROR, &answers, answer_count, truncated))
}

/// Builds an empty response with an error code.
pub(crate) fn error_response(query: &[u8], response_code: u8) -> Option<Vec<u8>> {
    let question = parse_question(query)?;
    Some(build_response(query, question.end, response_code, &[], 0, false))
}

impl Zone {
    /// Looks up a name relative to the zone's domain.
    fn find(&self, name: &str) -> Option<RecordSet> {
        let labels: Vec<&str> = if name.is_empty() { Vec::new() } else { name.split('.').collect() };
        let service = |name: &str, namespace: &str| self.services.get(&(namespace.to_owned(), name.to_owned()));
        match labels.as_slice() {
            // Empty non-terminals exist but have no records.
            [] | ["svc" | "pod"] => Some(RecordSet::Addresses(Vec::new())),
            [namespace, "svc"] => {
                let exists = self.services.keys().any(|(candidate, _)| candidate == namespace);
                exists.then(|| RecordSet::Addresses(Vec::new()))
            }
            [address, _, "pod"] => {
                address.replace('-', ".").parse().ok().map(|address| RecordSet::Addresses(vec![address]))
            }
            [name, namespace, "svc"] => Some(match &service(name, namespace)?.target {
                Target::Address(address) => RecordSet::Addresses(vec![*address]),
                Target::Headless(endpoints) => {
                    RecordSet::Addresses(endpoints.iter().map(|endpoint| endpoint.address).collect())
                }
                Target::Name(name) => RecordSet::Alias(name.clone()),
            }),
            [port, protocol, name, namespace, "svc"] if port.starts_with('_') && protocol.starts_with('_') => {
                let record = service(name, namespace)?;
                let port = record
                    .ports
                    .iter()
                    .find(|candidate| candidate.name == port[1..] && candidate.protocol == &protocol[1..])?
                    .port;
                let service_name = format!("{name}.{namespace}.svc.{}", self.domain);
                Some(RecordSet::Ports(match &record.target {
                    Target::Address(address) => vec![(port, service_name, *address)],
                    Target::Headless(endpoints) => endpoints
                        .iter()
                        .map(|endpoint| (port, format!("{}.{service_name}", endpoint.label()), endpoint.address))
                        .collect(),
                    Target::Name(_) => return None,
                }))
            }
            [host, name, namespace, "svc"] => match &service(name, namespace)?.target {
                Target::Headless(endpoints) => {
                    let addresses: Vec<_> = endpoints
                        .iter()
                        .filter(|endpoint| endpoint.label() == *host)
                        .map(|endpoint| endpoint.address)
                        .collect();
                    (!addresses.is_empty()).then_some(RecordSet::Addresses(addresses))
                }
                _ => None,
            },
            _ => None,
        }
    }
}

impl Endpoint {
    fn label(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| self.address.to_string().replace('.', "-"))
    }
}

/// The part of a name below a domain; `None` outside it.
fn strip_domain<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let rest = name.strip_suffix(domain)?;
    if rest.is_empty() { Some(rest) } else { rest.strip_suffix('.') }
}

fn parse_question(query: &[u8]) -> Option<Question> {
    let read_u16 = |offset: usize| query.get(offset..offset + 2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    // The message must contain exactly one question.
    if read_u16(4)? != 1 {
        return None;
    }
    let (name, name_end) = parse_name(query, HEADER_BYTES)?;
    let record_type = read_u16(name_end)?;
    let end = name_end + 4;
    if query.len() < end {
        return None;
    }
    // An EDNS OPT record after the question gives the client's UDP size limit.
    let has_edns = read_u16(10)? > 0 && query.get(end) == Some(&0) && read_u16(end + 1) == Some(TYPE_OPT);
    let max_udp_bytes = if has_edns {
        usize::from(read_u16(end + 3)?).clamp(DEFAULT_MAX_UDP_BYTES, 4096)
    } else {
        DEFAULT_MAX_UDP_BYTES
    };
    Some(Question { name, record_type, end, max_udp_bytes })
}

fn parse_name(message: &[u8], mut offset: usize) -> Option<(String, usize)> {
    let mut name = String::new();
    loop {
        let length = usize::from(*message.get(offset)?);
        offset += 1;
        if length == 0 {
            return Some((name, offset));
        }
        // The question has the first name in a message, so it cannot use compression pointers.
        if length > 63 || name.len() + length > 254 {
            return None;
        }
        if !name.is_empty() {
            name.push('.');
        }
        name.push_str(std::str::from_utf8(message.get(offset..offset + length)?).ok()?);
        offset += length;
    }
}

fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 2);
    for label in name.trim_end_matches('.').split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length))?;
        bytes.push(length);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    (bytes.len() <= 255).then_some(bytes)
}

fn encode_record(name: &[u8], record_type: u16, data: &[u8]) -> Vec<u8> {
    let mut bytes = name.to_vec();
    bytes.extend_from_slice(&record_type.to_be_bytes());
    bytes.extend_from_slice(&CLASS_IN.to_be_bytes());
    bytes.extend_from_slice(&TTL_SECONDS.to_be_bytes());
    bytes.extend_from_slice(&u16::try_from(data.len()).unwrap_or(u16::MAX).to_be_bytes());
    bytes.extend_from_slice(data);
    bytes
}

fn build_response(
    query: &[u8],
    question_end: usize,
    response_code: u8,
    records: &[u8],
    answer_count: u16,
    truncated: bool,
) -> Vec<u8> {
    let mut bytes = query[..question_end].to_vec();
    // Set QR, AA and RA, and copy the opcode and RD from the query.
    bytes[2] = 0x84 | (query[2] & 0x79) | if truncated { 2 } else { 0 };
    bytes[3] = 0x80 | response_code;
    let question_count: u16 = u16::from(question_end > HEADER_BYTES);
    bytes[4..6].copy_from_slice(&question_count.to_be_bytes());
    bytes[6..8].copy_from_slice(&answer_count.to_be_bytes());
    bytes[8..12].fill(0);
    bytes.extend_from_slice(records);
    bytes
}
