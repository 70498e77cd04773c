//! The program of the Pod of `cloud check`, which writes to a volume and resolves a name through cluster DNS.

use crate::boot::resolver;
use crate::net::dns_upstream::query_over_udp;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use runtime::BoxError;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

const FILE_NAME: &str = "check";
const QUERY_ATTEMPTS: usize = 3;
/// It exceeds the time that cluster DNS waits for its resolvers.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs [`node_api::cloud_check::COMMAND`].
pub(crate) fn main(arguments: &[String]) -> ExitCode {
    match run(arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[String]) -> Result<(), BoxError> {
    let (directory, names) = arguments.split_first().ok_or("usage: socialweb-node check DIRECTORY [NAME]")?;
    write_durably(&Path::new(directory).join(FILE_NAME))
        .map_err(|error| format!("cannot write to the volume at {directory}: {error}"))?;
    let Some(name) = names.first() else { return Ok(()) };
    let server = resolver::upstreams().into_iter().next().ok_or("/etc/resolv.conf has no name server")?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(resolve(name, server))
}

fn write_durably(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(b"written by cloud check\n")?;
    file.sync_all()
}

async fn resolve(name: &str, server: SocketAddr) -> Result<(), BoxError> {
    let parsed = Name::from_ascii(format!("{}.", name.trim_end_matches('.')))
        .map_err(|error| format!("{name:?} is not a DNS name: {error}"))?;
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(parsed, RecordType::A));
    let query = message.to_vec().map_err(|error| format!("cannot encode a query for {name}: {error}"))?;
    let mut problem = String::new();
    for _ in 0..QUERY_ATTEMPTS {
        problem = match tokio::time::timeout(QUERY_TIMEOUT, query_over_udp(server, &query)).await {
            Err(_) => "it does not respond".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Ok(Ok(response)) => match Message::from_vec(&response) {
                Err(error) => format!("its response is invalid: {error}"),
                Ok(response) if response.response_code != ResponseCode::NoError => {
                    format!("it responds with {:?}", response.response_code)
                }
                Ok(response) if response.answers.is_empty() => "the name has no IPv4 address".to_owned(),
                Ok(_) => return Ok(()),
            },
        };
    }
    Err(format!("cannot resolve {name} through {}: {problem}", server.ip()).into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::MessageType;
    use hickory_proto::rr::{RData, Record};

    #[test]
    fn a_failed_write_names_the_volume() {
        let directory = test_support::tempdir();
        run(&[directory.path().display().to_string()]).unwrap();
        assert!(directory.path().join(FILE_NAME).exists());
        let error = run(&[directory.path().join("missing").display().to_string()]).unwrap_err();
        assert!(error.to_string().starts_with("cannot write to the volume at "), "{error}");
    }

    #[tokio::test]
    async fn only_an_answer_counts_as_resolved() {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let server = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let mut message = Message::from_vec(&buffer[..length]).unwrap();
                let name = message.queries[0].name().clone();
                message.metadata.message_type = MessageType::Response;
                if name.to_ascii() == "known.test." {
                    message.add_answer(Record::from_rdata(name, 1, RData::A("192.0.2.1".parse().unwrap())));
                } else {
                    message.metadata.response_code = ResponseCode::ServFail;
                }
                socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
            }
        });
        resolve("known.test", server).await.unwrap();
        let error = resolve("other.test", server).await.unwrap_err();
        assert_eq!(error.to_string(), "cannot resolve other.test through 127.0.0.1: it responds with ServFail");
    }
}
