//! Tests which connection carries a disk, between real endpoints on loopback.

use super::*;
use links::{Endpoint, Handler, testing};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use test_support::eventually_true;
use tokio::task::JoinHandle;

const NBD_CMD_FLUSH: u32 = 3;

struct LinkedDisk {
    fixture: Fixture,
    server: Endpoint,
    sessions: Arc<AtomicUsize>,
    kernel: DuplexStream,
    forwarder: JoinHandle<io::Result<()>>,
    _pipe: links::Stream,
}

impl LinkedDisk {
    async fn new() -> Self {
        Self::with_server(testing::endpoint().await).await
    }

    async fn with_server(server: Endpoint) -> Self {
        let fixture = Fixture::new().await;
        let token = fixture.attach("a", ReadWrite).await.expect("attach the volume");
        server.serve(links::dumbpipe::ALPN, |_: links::Stream| std::future::ready(()));
        let sessions = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&sessions);
        let handler = fixture.disks.handler(None);
        server.serve(remote_disks::ALPN, move |stream: links::Stream| {
            counter.fetch_add(1, Ordering::Relaxed);
            handler.handle(stream)
        });
        let node = testing::endpoint().await.client(server.ticket());
        let pipe = node.open(links::dumbpipe::ALPN).await.expect("open a pipe");
        let (kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
        let forward =
            async move { client::forward_over_link(client_end, &token, client::Mode::WriteBack, &node).await };
        Self { fixture, server, sessions, kernel, forwarder: tokio::spawn(forward), _pipe: pipe }
    }

    async fn write_durably(&mut self, offset: u64, data: &[u8]) {
        write(&mut self.kernel, offset, data).await.expect("write to the disk");
        request(&mut self.kernel, NBD_CMD_FLUSH, 0, 0, &[]).await.expect("flush the disk");
        let content = fs::read(&self.fixture.volume).expect("read the volume");
        assert!(content[offset as usize..].starts_with(data));
    }

    async fn wait_for_connections(&self, count: usize) {
        eventually_true("the number of connections", async || self.connections() == count).await;
    }

    fn connections(&self) -> usize {
        self.server.usage().connections
    }
}

#[tokio::test]
async fn a_disk_uses_the_pipe_connection_until_it_has_bulk_data() {
    let mut disk = LinkedDisk::new().await;
    disk.write_durably(0, b"small").await;
    assert_eq!(disk.connections(), 1);

    write(&mut disk.kernel, 0, b"cached during the move").await.unwrap();
    disk.write_durably(4096, &vec![7; MAX_PAYLOAD_BYTES]).await;
    disk.wait_for_connections(2).await;
    assert!(fs::read(&disk.fixture.volume).unwrap().starts_with(b"cached during the move"));
}

#[tokio::test]
async fn a_busy_disk_keeps_working_while_its_connection_is_refused() {
    let mut options = testing::options();
    options.limits.connections = 1;
    let server = Endpoint::bind(links::SecretKey::generate(), options).await.unwrap();
    let mut disk = LinkedDisk::with_server(server).await;
    let writes = async {
        for value in 1..=4 {
            disk.write_durably(0, &vec![value; MAX_PAYLOAD_BYTES]).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, writes).await.unwrap();
    assert_eq!(disk.sessions.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_disk_with_many_small_requests_leaves_the_pipe_connection() {
    let mut disk = LinkedDisk::new().await;
    let give_up_at = tokio::time::Instant::now() + WAIT_TIMEOUT;
    // The second stream only opens the connection.
    while disk.sessions.load(Ordering::Relaxed) < 3 {
        assert!(tokio::time::Instant::now() < give_up_at, "the disk has not moved");
        assert_eq!(read(&mut disk.kernel, 0, 1).await.unwrap(), [0]);
    }
    assert_eq!(disk.connections(), 2);
}

#[tokio::test]
async fn a_disk_on_the_pipe_connection_is_fenced() {
    let mut disk = LinkedDisk::new().await;
    disk.write_durably(0, b"small").await;
    disk.fixture.disks.revoke(&MachineId("a".into())).await.unwrap();
    let error = tokio::time::timeout(WAIT_TIMEOUT, &mut disk.forwarder).await.unwrap().unwrap().unwrap_err();
    assert!(error.to_string().contains("detached"), "{error}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_quiet_disk_gives_up_its_connection_and_stays_attached() {
        let mut disk = LinkedDisk::new().await;
        disk.write_durably(0, &vec![7; MAX_PAYLOAD_BYTES]).await;
        disk.wait_for_connections(2).await;
        disk.wait_for_connections(1).await;
        assert_eq!(disk.fixture.attach("b", ReadWrite).await, Err(DiskError::InUse));

        disk.write_durably(0, b"small").await;
        assert_eq!(disk.connections(), 1);
        disk.write_durably(0, &vec![8; MAX_PAYLOAD_BYTES]).await;
        disk.wait_for_connections(2).await;
    }
}
