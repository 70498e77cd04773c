//! Changes TXT records through dynamic updates (RFC 2136) that a TSIG key (RFC 8945) signs.

use super::{Change, TxtRecord};
use crate::BoxError;
use hickory_proto::op::{Message, Query, ResponseCode, update_message};
use hickory_proto::rr::rdata::TXT;
use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, RData, Record, RecordSet, RecordType, TSigner};
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const DNS_PORT: u16 = 53;
const UNUSED_LABEL: &str = "_acme-wildcard-check";
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
const RECORD_TTL_SECONDS: u32 = 30;
/// The permitted difference between the clocks of this host and the server.
const MAX_CLOCK_SKEW_SECONDS: u16 = 300;

pub(super) struct Rfc2136 {
    host: String,
    port: u16,
    signer: TSigner,
}

impl Rfc2136 {
    pub(super) fn new(server: &str, key_file: &str) -> Result<Self, BoxError> {
        let (host, port) = parse_server(server)
            .ok_or_else(|| format!("`{server}` is not a host with an optional port, such as ns1.example.com:53"))?;
        Ok(Self { host: host.to_owned(), port, signer: parse_key(key_file)? })
    }

    pub(super) async fn apply(&self, change: Change, record: &TxtRecord) -> Result<(), BoxError> {
        let (zone, name) = self.find_zone(Name::from_ascii(&record.name)?).await?;
        let text = RData::TXT(TXT::try_from(record.value.clone())?);
        let records = RecordSet::from(Record::from_rdata(name, RECORD_TTL_SECONDS, text));
        let update = match change {
            Change::Add => update_message::append(records, zone, false, false),
            Change::Remove => update_message::delete_by_rdata(records, zone, false),
        };
        self.exchange(update).await.map(drop)
    }

    /// Returns the zone and the name to update. The name differs from `name` if that is an alias.
    async fn find_zone(&self, mut name: Name) -> Result<(Name, Name), BoxError> {
        let mut response = self.query_soa(&name).await?;
        if let Some(target) = alias_target(&response) {
            // A wildcard that is an alias answers for every name without records, and delegates nothing.
            let unused_name = name.base_name().prepend_label(UNUSED_LABEL)?;
            if alias_target(&self.query_soa(&unused_name).await?).as_ref() == Some(&target) {
                response = self.query_soa(&name.base_name()).await?;
            } else {
                name = target;
                response = self.query_soa(&name).await?;
            }
        }
        let mut records = response.answers.iter().chain(&response.authorities);
        let soa = records.find(|record| record.record_type() == RecordType::SOA && record.name.zone_of(&name));
        let soa = soa.ok_or_else(|| format!("the DNS server {} has no zone for {name}", self.host))?;
        Ok((soa.name.clone(), name))
    }

    async fn query_soa(&self, name: &Name) -> Result<Message, BoxError> {
        let mut query = Message::query();
        query.add_query(Query::query(name.clone(), RecordType::SOA));
        self.exchange(query).await
    }

    /// Signs and sends a request, and returns the verified response.
    async fn exchange(&self, mut request: Message) -> Result<Message, BoxError> {
        let Self { host, port, signer } = self;
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let verifier = request.finalize(signer, now)?;
        let bytes = tokio::time::timeout(EXCHANGE_TIMEOUT, self.send(&request.to_vec()?)).await;
        let bytes = bytes.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let bytes = bytes.map_err(|error| format!("no response from the DNS server {host}, port {port}: {error}"))?;
        let response = Message::from_vec(&bytes)?;
        let key = signer.signer_name();
        let reason = match response.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => {
                if let Some(mut verifier) = verifier {
                    verifier
                        .verify(&bytes)
                        .map_err(|error| format!("the response of {host} has no valid signature: {error}"))?;
                }
                return Ok(response);
            }
            ResponseCode::NotAuth => format!("it does not accept the key {key}, or its clock differs"),
            ResponseCode::Refused => format!("it lacks the zone, or does not let the key {key} change the record"),
            code => code.to_string(),
        };
        Err(format!("the DNS server {host} rejected the request: {reason}").into())
    }

    async fn send(&self, request: &[u8]) -> Result<Vec<u8>, BoxError> {
        let mut stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        let length = u16::try_from(request.len())?.to_be_bytes();
        stream.write_all(&[&length[..], request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok(response)
    }
}

fn alias_target(response: &Message) -> Option<Name> {
    response.answers.iter().rev().find_map(|record| match &record.data {
        RData::CNAME(alias) => Some(alias.0.clone()),
        _ => None,
    })
}

fn parse_server(text: &str) -> Option<(&str, u16)> {
    let is_address = |host: &str| host.parse::<IpAddr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !is_address(text) && !text.ends_with(']') => (host, port.parse().ok()?),
        _ => (text, DNS_PORT),
    };
    let host = host.trim_matches(['[', ']']);
    let is_name = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
    (is_name || is_address(host)).then_some((host, port))
}

/// Parses `key "NAME" { algorithm ALGORITHM; secret "BASE64"; };`. An error never quotes the text.
fn parse_key(text: &str) -> Result<TSigner, BoxError> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#') && !line.starts_with("//"));
    let is_separator = |character: char| character.is_whitespace() || "\"{};".contains(character);
    let words: Vec<&str> = lines.flat_map(|line| line.split(is_separator)).filter(|word| !word.is_empty()).collect();
    let (["key", name, "algorithm", algorithm, "secret", secret]
    | ["key", name, "secret", secret, "algorithm", algorithm]) = words[..]
    else {
        return Err("the key file must have exactly one `key` statement, as `tsig-keygen NAME` prints it".into());
    };
    let algorithm = match algorithm.to_ascii_lowercase().as_str() {
        "hmac-sha256" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" => TsigAlgorithm::HmacSha512,
        _ => return Err("the key's algorithm must be hmac-sha256, hmac-sha384 or hmac-sha512".into()),
    };
    let secret = data_encoding::BASE64.decode(secret.as_bytes()).map_err(|_| "the key's secret is not base64")?;
    let name = Name::from_ascii(name.to_ascii_lowercase()).map_err(|_| "the key's name is not a DNS name")?;
    Ok(TSigner::new(secret, algorithm, name, MAX_CLOCK_SKEW_SECONDS)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_of_a_server_is_optional() {
        for (text, expected) in [
            ("ns.test", Some(("ns.test", 53))),
            ("ns.test:5353", Some(("ns.test", 5353))),
            ("::1", Some(("::1", 53))),
            ("[::1]", Some(("::1", 53))),
            ("[::1]:54", Some(("::1", 54))),
            ("ns.test:dns", None),
            ("dns://ns.test:53", None),
            ("", None),
        ] {
            assert_eq!(parse_server(text), expected, "{text}");
        }
    }

    #[test]
    fn reads_a_key_in_the_format_of_bind() {
        let text = "# for ACME\nkey \"Acme\" {\n\talgorithm hmac-sha512;\n\tsecret \"YW//Yw==\";\n};\n";
        let signer = parse_key(text).unwrap();
        assert_eq!((signer.signer_name().to_ascii().as_str(), signer.key()), ("acme.", &b"ao\xffc"[..]));
        assert_eq!(signer.algorithm(), &TsigAlgorithm::HmacSha512);
        for (invalid, reason) in [
            (text.replace("sha512", "md5"), "algorithm must be"),
            (text.replace("==", "!"), "not base64"),
            (text.repeat(2), "exactly one"),
        ] {
            let error = parse_key(&invalid).err().unwrap().to_string();
            assert!(error.contains(reason) && !error.contains("YW//"), "{error}");
        }
    }
}
