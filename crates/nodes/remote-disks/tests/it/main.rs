//! Tests the disk server and client on real files, over in-memory streams. The tests send the NBD requests that a
//! kernel would send. The end-to-end tests of rented nodes use a real kernel.

mod images;
mod placement;
mod replicas;
mod write_cache;

use compute_api::DiskAccess::{ReadOnly, ReadWrite};
use compute_api::{BandwidthLimits, DiskAccess, DiskAttacher, DiskError, MachineId};
use node_api::disk::DiskAddress;
use remote_disks::{ExportInfo, MAX_PAYLOAD_BYTES, RemoteDisks, client};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

const DISK_BYTES: u64 = 1 << 20;
const STREAM_BUFFER_BYTES: usize = 4096;
const NBD_CMD_READ: u32 = 0;
const NBD_CMD_WRITE: u32 = 1;

struct Fixture {
    state_dir: tempfile::TempDir,
    volume: PathBuf,
    disks: RemoteDisks,
}

impl Fixture {
    async fn new() -> Self {
        let state_dir = tempfile::tempdir().expect("create a directory");
        let volume = state_dir.path().join("volume.img");
        File::create(&volume).and_then(|file| file.set_len(DISK_BYTES)).expect("create the volume");
        let disks = RemoteDisks::open(state_dir.path(), BandwidthLimits::default()).await.expect("open the server");
        Self { state_dir, volume, disks }
    }

    async fn restart(self) -> Self {
        drop(self.disks);
        Self {
            disks: RemoteDisks::open(self.state_dir.path(), BandwidthLimits::default())
                .await
                .expect("reopen the server"),
            ..self
        }
    }

    /// Attaches the volume, and returns the export's token.
    async fn attach(&self, machine: &str, access: DiskAccess) -> Result<String, DiskError> {
        match self.disks.attach(&MachineId(machine.into()), &self.volume, access).await? {
            DiskAddress::Link { export } => Ok(export),
            other => panic!("unexpected address {other:?}"),
        }
    }

    async fn start_session(&self, token: &str) -> (DuplexStream, Option<ExportInfo>) {
        let mut stream = connect(self.disks.clone());
        let info = client::handshake(&mut stream, token).await.expect("complete the handshake");
        (stream, info)
    }
}

fn connect(disks: RemoteDisks) -> DuplexStream {
    let (client_end, server_end) = duplex(STREAM_BUFFER_BYTES);
    tokio::spawn(async move { disks.serve(server_end).await });
    client_end
}

/// Connects through a proxy that drops the connection after `limit` bytes in either direction.
fn connect_with_byte_limit(disks: RemoteDisks, limit: u64) -> DuplexStream {
    let (client_end, proxy_end) = duplex(STREAM_BUFFER_BYTES);
    tokio::spawn(async move {
        let (from_client, mut to_client) = tokio::io::split(proxy_end);
        let (from_server, mut to_server) = tokio::io::split(connect(disks));
        let (mut from_client, mut from_server) = (from_client.take(limit), from_server.take(limit));
        tokio::select! {
            _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
            _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
        }
    });
    client_end
}

/// Sends a request, and reads the header of its reply.
async fn request(stream: &mut DuplexStream, command: u32, offset: u64, length: usize, data: &[u8]) -> io::Result<()> {
    let exchange = async {
        send_request(stream, command, offset, length, data).await?;
        read_reply_header(stream, offset).await
    };
    tokio::time::timeout(WAIT_TIMEOUT, exchange).await.expect("the request should not time out")
}

/// Sends a request whose cookie is its offset.
async fn send_request(
    stream: &mut DuplexStream,
    command: u32,
    offset: u64,
    length: usize,
    data: &[u8],
) -> io::Result<()> {
    const REQUEST_MAGIC: u32 = 0x2560_9513;
    stream.write_u32(REQUEST_MAGIC).await?;
    stream.write_u32(command).await?;
    stream.write_u64(offset).await?;
    stream.write_u64(offset).await?;
    stream.write_u32(length as u32).await?;
    stream.write_all(data).await
}

async fn read_reply_header(stream: &mut DuplexStream, cookie: u64) -> io::Result<()> {
    const REPLY_MAGIC: u32 = 0x6744_6698;
    assert_eq!(stream.read_u32().await?, REPLY_MAGIC);
    let errno = stream.read_i32().await?;
    assert_eq!(stream.read_u64().await?, cookie);
    if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) }
}

async fn write(stream: &mut DuplexStream, offset: u64, data: &[u8]) -> io::Result<()> {
    request(stream, NBD_CMD_WRITE, offset, data.len(), data).await
}

async fn read(stream: &mut DuplexStream, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    request(stream, NBD_CMD_READ, offset, length, &[]).await?;
    let mut data = vec![0; length];
    stream.read_exact(&mut data).await?;
    Ok(data)
}

fn assert_closed(error: io::Error) {
    assert!(matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::UnexpectedEof), "{error}");
}

#[tokio::test]
async fn attachments_and_locks_survive_a_restart() {
    let fixture = Fixture::new().await;
    let token = fixture.attach("a", ReadWrite).await.unwrap();
    let fixture = fixture.restart().await;
    assert_eq!(fixture.attach("b", ReadOnly).await, Err(DiskError::InUse));
    assert_eq!(fixture.attach("a", ReadWrite).await, Ok(token.clone()));

    fixture.disks.detach(&MachineId("a".into()), &fixture.volume).await.unwrap();
    let fixture = fixture.restart().await;
    assert_eq!(fixture.start_session(&token).await.1, None);
    assert_ne!(fixture.attach("a", ReadOnly).await.unwrap(), fixture.attach("b", ReadOnly).await.unwrap());
    assert_eq!(fixture.attach("c", ReadWrite).await, Err(DiskError::InUse));
}

#[tokio::test]
async fn a_copy_receives_the_writes_since_tracking_started() {
    let fixture = Fixture::new().await;
    let (mut stream, _) = fixture.start_session(&fixture.attach("a", ReadWrite).await.unwrap()).await;
    let copy_path = fixture.state_dir.path().join("copy.img");
    let copies = vec![(fixture.volume.clone(), std::sync::Arc::new(File::create(&copy_path).unwrap()))];
    write(&mut stream, 0, &[1; 512]).await.unwrap();
    fixture.disks.track_writes(vec![fixture.volume.clone()]).await.unwrap();
    fs::copy(&fixture.volume, &copy_path).unwrap();
    write(&mut stream, 0, &[0; 512]).await.unwrap();
    write(&mut stream, DISK_BYTES / 2 - 512, &[2; 1024]).await.unwrap();
    assert_eq!(fixture.disks.copy_writes(copies.clone()).await.unwrap(), std::slice::from_ref(&fixture.volume));
    assert!(fs::read(&copy_path).unwrap() == fs::read(&fixture.volume).unwrap());

    // A new attachment has not tracked the writes of the previous one.
    fixture.disks.track_writes(vec![fixture.volume.clone()]).await.unwrap();
    fixture.disks.detach(&MachineId("a".into()), &fixture.volume).await.unwrap();
    fixture.attach("b", ReadWrite).await.unwrap();
    assert!(fixture.disks.copy_writes(copies).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_revoked_machine_cannot_write_reconnect_or_attach() {
    let fixture = Fixture::new().await;
    let lost_token = fixture.attach("lost", ReadWrite).await.unwrap();
    let (mut lost_stream, _) = fixture.start_session(&lost_token).await;
    write(&mut lost_stream, 0, b"before").await.unwrap();

    fixture.disks.revoke(&MachineId("lost".into())).await.unwrap();
    assert_closed(write(&mut lost_stream, 0, b"after").await.unwrap_err());
    assert_eq!(fixture.start_session(&lost_token).await.1, None);
    assert_eq!(fixture.attach("lost", ReadWrite).await.unwrap_err().to_string(), "the machine has been released");

    let (mut stream, _) = fixture.start_session(&fixture.attach("replacement", ReadWrite).await.unwrap()).await;
    assert_eq!(read(&mut stream, 0, 6).await.unwrap(), b"before");
}

#[tokio::test]
async fn a_delayed_write_on_an_old_stream_is_discarded() {
    let fixture = Fixture::new().await;
    let token = fixture.attach("a", ReadWrite).await.unwrap();
    let (mut old_stream, _) = fixture.start_session(&token).await;
    let (mut new_stream, _) = fixture.start_session(&token).await;
    write(&mut new_stream, 0, b"new").await.unwrap();
    assert_closed(write(&mut old_stream, 0, b"old").await.unwrap_err());
    assert_eq!(read(&mut new_stream, 0, 3).await.unwrap(), b"new");
}

#[tokio::test]
async fn invalid_requests_leave_the_file_unchanged() {
    for (access, offset, errno) in
        [(ReadOnly, 0, Errno::PERM), (ReadWrite, DISK_BYTES, Errno::INVAL), (ReadWrite, u64::MAX, Errno::INVAL)]
    {
        let fixture = Fixture::new().await;
        let (mut stream, info) = fixture.start_session(&fixture.attach("a", access).await.unwrap()).await;
        assert_eq!(info, Some(ExportInfo { size_bytes: DISK_BYTES, read_only: access == ReadOnly }));
        assert_eq!(Errno::from_io_error(&write(&mut stream, offset, b"x").await.unwrap_err()), Some(errno));
        assert_closed(read(&mut stream, 0, MAX_PAYLOAD_BYTES + 1).await.unwrap_err());
        assert!(fs::read(&fixture.volume).unwrap() == vec![0; DISK_BYTES as usize]);
    }
}

#[tokio::test]
async fn the_client_resends_requests_when_the_connection_breaks_within_a_message() {
    const BLOCK_BYTES: usize = 10_000;
    let fixture = Fixture::new().await;
    let (token, disks) = (fixture.attach("a", ReadWrite).await.unwrap(), fixture.disks.clone());
    let (mut kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
    // Each connection breaks in the middle of its fourth block.
    let connect = move || std::future::ready(Ok(connect_with_byte_limit(disks.clone(), 35_000)));
    let forwarder =
        tokio::spawn(async move { client::forward(client_end, &token, client::Mode::WriteThrough, connect).await });
    let offset = |block: u8| u64::from(block) * BLOCK_BYTES as u64;
    for block in 1..=8 {
        write(&mut kernel, offset(block), &[block; BLOCK_BYTES]).await.unwrap();
    }
    for block in 1..=8 {
        assert!(read(&mut kernel, offset(block), BLOCK_BYTES).await.unwrap() == [block; BLOCK_BYTES]);
    }

    fixture.disks.revoke(&MachineId("a".into())).await.unwrap();
    assert_closed(read(&mut kernel, 0, 1).await.unwrap_err());
    assert_eq!(forwarder.await.unwrap().unwrap_err().to_string(), "the control plane has detached the disk");
}

#[tokio::test(start_paused = true)]
async fn the_disks_of_a_machine_share_its_bandwidth_limit() {
    let Fixture { state_dir, volume, .. } = Fixture::new().await;
    let limits = BandwidthLimits { disk: std::num::NonZero::new(DISK_BYTES), ..BandwidthLimits::default() };
    let fixture = Fixture { disks: RemoteDisks::open(state_dir.path(), limits).await.unwrap(), state_dir, volume };
    let other_volume = fixture.volume.with_extension("other");
    fs::copy(&fixture.volume, &other_volume).unwrap();
    for (other_machine, expected_seconds) in [("a", 1.9), ("b", 0.9)] {
        let machine = MachineId(other_machine.into());
        let Ok(DiskAddress::Link { export }) = fixture.disks.attach(&machine, &other_volume, ReadOnly).await else {
            panic!("cannot attach the other volume")
        };
        let mut writer = fixture.start_session(&fixture.attach("a", ReadWrite).await.unwrap()).await.0;
        let mut reader = fixture.start_session(&export).await.0;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (started_at, data) = (tokio::time::Instant::now(), vec![1; MAX_PAYLOAD_BYTES]);
        for offset in (0..DISK_BYTES).step_by(data.len()) {
            tokio::try_join!(write(&mut writer, offset, &data), read(&mut reader, offset, data.len())).unwrap();
        }
        let seconds = started_at.elapsed().as_secs_f64();
        assert!((seconds - expected_seconds).abs() < 0.05, "{other_machine}: {seconds}");
    }
}

#[tokio::test]
async fn a_record_of_a_newer_release_is_refused_untouched() {
    let fixture = Fixture::new().await;
    let record = fixture.state_dir.path().join("remote-disks/record");
    fs::write(&record, r#"{"version":2}"#).unwrap();
    let error = RemoteDisks::open(fixture.state_dir.path(), BandwidthLimits::default()).await.err().unwrap();
    assert!(error.to_string().ends_with("format version 2 needs a newer release"), "{error}");
    assert_eq!(fs::read_to_string(record).unwrap(), r#"{"version":2}"#);
}
