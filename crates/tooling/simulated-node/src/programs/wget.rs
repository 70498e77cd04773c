//! `wget -qO- URL`, for a server on the host's loopback interface. The `User-Agent` is the logical cluster.

use super::Failure;
use crate::agent::loopback;
use crate::container::Process;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use url::Url;

const MAX_RESPONSE_BYTES: u64 = 1 << 20;

pub(super) async fn run(process: &Process, arguments: &[&str]) -> Result<i32, Failure> {
    let ["-qO-", text] = arguments else { return Err(Failure::Unsupported) };
    let url = Url::parse(text).map_err(|_| Failure::Unsupported)?;
    let origin = loopback::host_url(text).map_err(|_| Failure::Unsupported)?;
    let address = origin.strip_prefix("http://").ok_or(Failure::Unsupported)?;
    if !process.container.guest.outbound.admits(url.authority()) {
        return Err(io::Error::from(ErrorKind::ConnectionRefused).into());
    }
    let mut stream = TcpStream::connect(address).await?;
    let cluster = process.container.guest.membership.get().map_or("", |(cluster, _)| cluster);
    let request = format!("GET {} HTTP/1.0\r\nUser-Agent: {cluster}\r\n\r\n", url.path());
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    if head.split(' ').nth(1) != Some("200") {
        return Err(io::Error::other("the server returned an error").into());
    }
    process.stdout.write(body.to_owned()).await?;
    Ok(0)
}
