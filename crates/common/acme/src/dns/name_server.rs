//! An authoritative name server for the one name of a challenge. It refuses every other query, and does not recurse.

use super::{Change, TxtRecord};
use crate::BoxError;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::{NS, SOA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use transport::tcp::Acceptor;

/// A domain and its wildcard are proved one after the other at the same name, so no resolver may cache an answer.
const TTL_SECONDS: u32 = 0;
const MAX_QUERY_BYTES: u16 = 1232;
const MAX_CONNECTIONS: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct NameServer {
    /// The name in the NS record.
    host: Name,
    addresses: Vec<SocketAddr>,
    /// The value of the TXT record of the order in progress.
    value: Mutex<Option<String>>,
}

impl NameServer {
    pub(super) fn new(host: &str, addresses: Vec<SocketAddr>) -> Result<Self, BoxError> {
        Ok(Self { host: Name::from_ascii(format!("{host}."))?, addresses, value: Mutex::default() })
    }

    pub(super) fn apply(&self, change: Change, record: &TxtRecord) {
        *self.value.lock() = match change {
            Change::Add => Some(record.value.clone()),
            Change::Remove => None,
        };
    }

    /// Answers the queries for `zone` until the future is dropped.
    pub(super) async fn serve(&self, zone: &str) -> Result<Infallible, BoxError> {
        let zone = Name::from_ascii(zone)?;
        let mut servers = Vec::new();
        for address in &self.addresses {
            let explain = |error: io::Error| format!("cannot answer DNS queries on {address}: {error}");
            let socket = UdpSocket::bind(address).await.map_err(explain)?;
            let listener = TcpListener::bind(address).await.map_err(explain)?;
            servers.push(join(self.serve_udp(socket, &zone), self.serve_tcp(listener, &zone)));
        }
        join_all(servers).await;
        Err("the name server has no address".into())
    }

    async fn serve_udp(&self, socket: UdpSocket, zone: &Name) -> Infallible {
        let mut buffer = vec![0; MAX_QUERY_BYTES.into()];
        loop {
            // An error concerns one datagram, and its sender repeats the query.
            if let Ok((length, client)) = socket.recv_from(&mut buffer).await
                && let Some(response) = self.respond(zone, &buffer[..length])
            {
                let _ = socket.send_to(&response, client).await;
            }
        }
    }

    async fn serve_tcp(&self, listener: TcpListener, zone: &Name) -> Infallible {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                (stream, _) = Acceptor::new(&listener, "DNS challenges").accept(), if connections.len() < MAX_CONNECTIONS => {
                    connections.push(tokio::time::timeout(CONNECTION_TIMEOUT, self.serve_connection(stream, zone)));
                }
                Some(_) = connections.next() => {}
            }
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream, zone: &Name) -> Result<Infallible, BoxError> {
        loop {
            let mut query = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut query).await?;
            let response = self.respond(zone, &query).ok_or("the message is not a query")?;
            let length = u16::try_from(response.len())?.to_be_bytes();
            stream.write_all(&[&length[..], &response].concat()).await?;
        }
    }

    /// Returns `None` for a message that gets no response.
    fn respond(&self, zone: &Name, bytes: &[u8]) -> Option<Vec<u8>> {
        let request = Message::from_vec(bytes).ok().filter(|message| message.message_type == MessageType::Query)?;
        let [query] = request.queries.as_slice() else { return None };
        let mut response = Message::response(request.id, request.op_code);
        response.metadata.recursion_desired = request.recursion_desired;
        response.add_query(query.clone());
        if request.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_QUERY_BYTES);
            response.set_edns(edns);
        }
        let name = query.name();
        if request.op_code != OpCode::Query || query.query_class() != DNSClass::IN || !zone.zone_of(name) {
            response.metadata.response_code = ResponseCode::Refused;
            return response.to_vec().ok();
        }
        response.metadata.authoritative = true;
        let soa = RData::SOA(SOA::new(self.host.clone(), self.host.clone(), 1, 60, 60, 60, TTL_SECONDS));
        let answer = match query.query_type() {
            _ if name != zone => {
                response.metadata.response_code = ResponseCode::NXDomain;
                None
            }
            RecordType::TXT => self.value.lock().clone().and_then(|value| TXT::try_from(value).ok()).map(RData::TXT),
            RecordType::NS => Some(RData::NS(NS(self.host.clone()))),
            RecordType::SOA => Some(soa.clone()),
            _ => None,
        };
        match answer {
            Some(data) => response.add_answer(Record::from_rdata(name.clone(), TTL_SECONDS, data)),
            None => response.add_authority(Record::from_rdata(zone.clone(), TTL_SECONDS, soa)),
        };
        response.to_vec().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::Query;

    #[test]
    fn only_the_name_of_the_challenge_is_answered() {
        let server = NameServer::new("a.test", Vec::new()).unwrap();
        server.apply(Change::Add, &TxtRecord::new("*.a.test", "value".into()));
        let zone = Name::from_ascii("_acme-challenge.a.test.").unwrap();
        for (name, kind, code, answers) in [
            ("_AcMe-challenge.a.TEST.", RecordType::TXT, ResponseCode::NoError, 1),
            ("_acme-challenge.a.test.", RecordType::NS, ResponseCode::NoError, 1),
            ("_acme-challenge.a.test.", RecordType::A, ResponseCode::NoError, 0),
            ("x._acme-challenge.a.test.", RecordType::TXT, ResponseCode::NXDomain, 0),
            ("a.test.", RecordType::TXT, ResponseCode::Refused, 0),
        ] {
            let mut query = Message::query();
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
            let bytes = server.respond(&zone, &query.to_vec().unwrap()).unwrap();
            let response = Message::from_vec(&bytes).unwrap();
            assert_eq!((response.response_code, response.answers.len()), (code, answers), "{name} {kind}");
            // Resolvers vary the case of a name, and require the same in the response.
            assert_eq!(response.queries[0].name().to_ascii(), name);
            assert_eq!(server.respond(&zone, &bytes), None, "a response must not start a loop");
        }
        assert_eq!(server.respond(&zone, b"not DNS"), None);
    }
}
