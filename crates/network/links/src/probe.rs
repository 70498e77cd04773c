//! Asks a peer, on a new connection, whether it still has an earlier one.
//!
//! A restarted peer ignores the packets of its old connections, which looks the same as packet loss or an overload. Only
//! the process that has the keys of a connection can derive its name.

use iroh::endpoint::Connection;

/// A client offers it together with the protocol of the earlier connection, which a peer of another program selects.
pub(crate) const ALPN: &[u8] = b"socialweb/probe/1";

const EXPORTER_LABEL: &[u8] = b"EXPORTER-socialweb-connection-name";

/// Identifies a connection. It is the same on both sides.
pub(crate) type ConnectionName = [u8; 16];

pub(crate) fn name_of(connection: &Connection) -> Option<ConnectionName> {
    let mut name = ConnectionName::default();
    connection.export_keying_material(&mut name, EXPORTER_LABEL, b"").ok()?;
    Some(name)
}

/// Returns whether the peer of `probe` has `connection`, or `None` if the exchange fails.
pub(crate) async fn ask(probe: &Connection, connection: &Connection) -> Option<bool> {
    let (mut send, mut receive) = probe.open_bi().await.ok()?;
    send.write_all(&name_of(connection)?).await.ok()?;
    let mut answer = [0];
    receive.read_exact(&mut answer).await.ok()?;
    Some(answer != [0])
}

/// Answers one question, and waits until the client has closed `probe`. Returns `None` if the exchange fails.
pub(crate) async fn answer(probe: &Connection, is_open: impl FnOnce(ConnectionName) -> bool) -> Option<()> {
    let (mut send, mut receive) = probe.accept_bi().await.ok()?;
    let mut name = ConnectionName::default();
    receive.read_exact(&mut name).await.ok()?;
    send.write_all(&[u8::from(is_open(name))]).await.ok()?;
    probe.closed().await;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Stream, testing};

    const PROTOCOL: &[u8] = b"test/hold";

    #[tokio::test]
    async fn a_peer_knows_only_its_own_connections() {
        let (server, other_server) = (testing::endpoint().await, testing::endpoint().await);
        let endpoint = testing::endpoint().await;
        for server in [&server, &other_server] {
            server.serve(PROTOCOL, |mut stream: Stream| async move { stream.finish() });
        }
        let mut stream = endpoint.client(server.ticket()).open(PROTOCOL).await.unwrap();
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();
        for (server, expected) in [(&server, true), (&other_server, false)] {
            let probe = endpoint.client(server.ticket()).connection(ALPN).await.unwrap();
            assert_eq!(ask(&probe.quic, &stream.connection().quic).await, Some(expected));
        }
    }
}
