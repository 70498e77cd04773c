//! Visitors of the heavy account's site.

use super::super::client::RUNTIME;
use super::scene::UNSERVED_PATH;
use anyhow::{Context, Result};
use e2e::WAIT_TIMEOUT;
use e2e::ingress::Site;
use futures_util::future::{join_all, try_join_all};
use h2::client::{ResponseFuture, SendRequest};
use hyper::body::Bytes;
use std::io::Read as _;
use std::net::Ipv4Addr;

pub(super) const CONNECTIONS: usize = 40;
pub(super) const STREAMS_PER_CONNECTION: usize = 100;

/// Requests the site's first page, and returns the status.
pub(super) fn visit(site: &Site) -> Result<u16> {
    let mut response = String::new();
    site.send("/")?.read_to_string(&mut response)?;
    Ok(response.split(' ').nth(1).context("the proxy sent no response")?.parse()?)
}

/// Like [`visit`], but behind a connection's worth of requests that wait for a Pod.
pub(super) fn visit_while_others_wait(site: &Site) -> Result<u16> {
    RUNTIME.block_on(async {
        let connection = connect(site).await?;
        let mut waiting = Vec::new();
        for _ in 1..STREAMS_PER_CONNECTION {
            waiting.push(send(connection.clone(), site, UNSERVED_PATH).await?);
        }
        // The server may run the last request of a batch first.
        let visit_twice = async {
            request(connection.clone(), site, "/").await?;
            request(connection.clone(), site, "/").await
        };
        tokio::time::timeout(WAIT_TIMEOUT, visit_twice).await.context("a visitor got no response")?
    })
}

/// Sends more requests that wait for a Pod than the proxy permits, and waits until it gives up.
pub(super) fn waiting_crowd(site: &Site) -> Result<()> {
    RUNTIME.block_on(async {
        let connections = try_join_all((0..CONNECTIONS).map(|_| connect(site))).await?;
        let streams = connections.iter().flat_map(|connection| std::iter::repeat_n(connection, STREAMS_PER_CONNECTION));
        // The proxy may refuse a request in any way.
        let requests = join_all(streams.map(|connection| request(connection.clone(), site, UNSERVED_PATH)));
        tokio::time::timeout(WAIT_TIMEOUT, requests).await.context("visitors got no response")?;
        Ok(())
    })
}

/// Opens a connection. Its first request tells the proxy to which account it belongs.
async fn connect(site: &Site) -> Result<SendRequest<Bytes>> {
    let socket = tokio::net::TcpStream::connect((Ipv4Addr::LOCALHOST, site.port)).await?;
    socket.set_nodelay(true)?;
    let (sender, connection) = h2::client::handshake(socket).await?;
    RUNTIME.spawn(connection);
    tokio::time::timeout(WAIT_TIMEOUT, request(sender.clone(), site, "/"))
        .await
        .context("a visitor got no response")??;
    Ok(sender)
}

/// Returns the status of the response.
async fn request(sender: SendRequest<Bytes>, site: &Site, path: &str) -> Result<u16> {
    let response = send(sender, site, path).await?;
    Ok(response.await?.status().as_u16())
}

async fn send(sender: SendRequest<Bytes>, site: &Site, path: &str) -> Result<ResponseFuture> {
    let request = http::Request::get(format!("http://{}{path}", site.host));
    let (response, _) = sender.ready().await?.send_request(request.body(())?, true)?;
    Ok(response)
}
