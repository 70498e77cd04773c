//! Tests the client's write cache against the real server, through a proxy that delays replies and simulates crashes.
//!
//! The proxy copies the volume whenever a reply promises durability, and restores that copy to simulate a power failure.
//! The clock is paused, so times are exact.

use super::*;
use parking_lot::Mutex;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const ROUND_TRIP: Duration = Duration::from_millis(20);
const NBD_CMD_FLUSH: u32 = 3;
const NBD_CMD_TRIM: u32 = 4;
const FUA: u32 = 1 << 16;
const DEFERRED_SYNC: u32 = 1 << 31;
const BLOCK_BYTES: usize = 4096;

/// The behaviour of the server's host.
#[derive(Default)]
struct Host {
    /// The content of the volume after a power failure.
    durable: Vec<u8>,
    /// The number of replies that have promised durability.
    syncs: usize,
    /// Acts as a release without deferred sync, which ignores the flag and fsyncs each write.
    ignores_flags: bool,
    /// The power fails in place of the reply that follows this many.
    replies_until_power_failure: Option<u64>,
    is_stalled: bool,
}

struct CachedDisk {
    fixture: Fixture,
    host: Arc<Mutex<Host>>,
    kernel: DuplexStream,
    forwarder: JoinHandle<io::Result<()>>,
}

impl CachedDisk {
    async fn new() -> Self {
        let fixture = Fixture::new().await;
        let token = fixture.attach("a", ReadWrite).await.expect("attach the volume");
        let host = Arc::new(Mutex::new(Host { durable: vec![0; DISK_BYTES as usize], ..Host::default() }));
        let (disks, volume, proxy_host) = (fixture.disks.clone(), fixture.volume.clone(), host.clone());
        let connect_through_proxy = move || {
            let (client_end, proxy_end) = duplex(STREAM_BUFFER_BYTES);
            tokio::spawn(proxy(proxy_end, connect(disks.clone()), volume.clone(), proxy_host.clone()));
            std::future::ready(Ok(client_end))
        };
        let (mut kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
        let forward =
            async move { client::forward(client_end, &token, client::Mode::WriteBack, connect_through_proxy).await };
        let forwarder = tokio::spawn(forward);
        read(&mut kernel, 0, 1).await.expect("wait for the connection");
        Self { fixture, host, kernel, forwarder }
    }

    async fn flush(&mut self) -> io::Result<()> {
        request(&mut self.kernel, NBD_CMD_FLUSH, 0, 0, &[]).await
    }

    async fn forwarder_error(self) -> String {
        drop(self.kernel);
        self.forwarder.await.expect("the client does not panic").expect_err("the client should fail").to_string()
    }
}

/// Passes one request at a time to the server, and delivers each reply one round trip after its request.
async fn proxy(
    mut client: DuplexStream,
    mut server: DuplexStream,
    volume: PathBuf,
    host: Arc<Mutex<Host>>,
) -> io::Result<()> {
    server.write_all(&read_bytes(&mut client, 64).await?).await?;
    let status = server.read_u8().await?;
    client.write_u8(status).await?;
    client.write_u64(server.read_u64().await?).await?;
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (replies, mut delayed_replies) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((arrival, reply)) = delayed_replies.recv().await {
            tokio::time::sleep_until(arrival).await;
            to_client.write_all(&reply).await?;
        }
        io::Result::Ok(())
    });
    loop {
        let mut header = read_bytes(&mut from_client, 28).await?;
        while host.lock().is_stalled {
            sleep(ROUND_TRIP).await;
        }
        if host.lock().ignores_flags {
            header[4..6].fill(0);
        }
        let field = |offset: usize| u32::from_be_bytes([0, 1, 2, 3].map(|index| header[offset + index]));
        let (command, is_deferred, length) = (field(4) & 0xffff, field(4) & DEFERRED_SYNC != 0, field(24) as usize);
        let data = read_bytes(&mut from_client, if command == NBD_CMD_WRITE { length } else { 0 }).await?;
        server.write_all(&[header, data].concat()).await?;
        let reply = read_bytes(&mut server, 16 + if command == NBD_CMD_READ { length } else { 0 }).await?;

        let mut host = host.lock();
        if command == NBD_CMD_FLUSH || (command == NBD_CMD_WRITE && !is_deferred) {
            (host.durable, host.syncs) = (fs::read(&volume)?, host.syncs + 1);
        }
        if host.replies_until_power_failure == Some(0) {
            host.replies_until_power_failure = None;
            return File::options().write(true).open(&volume)?.write_all_at(&host.durable, 0);
        }
        host.replies_until_power_failure = host.replies_until_power_failure.map(|replies| replies - 1);
        let _ = replies.send((Instant::now() + ROUND_TRIP, reply));
    }
}

async fn read_bytes(stream: &mut (impl AsyncReadExt + Unpin), length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[tokio::test(start_paused = true)]
async fn a_commit_takes_one_round_trip_and_one_with_a_journal_takes_two() {
    let mut disk = CachedDisk::new().await;
    let started_at = Instant::now();
    for offset in (0..DISK_BYTES / 2).step_by(BLOCK_BYTES) {
        write(&mut disk.kernel, offset, &[1; BLOCK_BYTES]).await.unwrap();
    }
    disk.flush().await.unwrap();
    assert_eq!((started_at.elapsed(), disk.host.lock().syncs), (ROUND_TRIP, 1));
    request(&mut disk.kernel, NBD_CMD_WRITE | FUA, 0, 6, b"commit").await.unwrap();
    assert_eq!((started_at.elapsed(), disk.host.lock().syncs), (2 * ROUND_TRIP, 2));
    assert!(disk.host.lock().durable.starts_with(b"commit\x01"));
}

#[tokio::test(start_paused = true)]
async fn sequential_writes_keep_8_mib_in_flight() {
    let mut disk = CachedDisk::new().await;
    let data = vec![1; MAX_PAYLOAD_BYTES];
    let started_at = Instant::now();
    for _ in 0..(31 << 20) / MAX_PAYLOAD_BYTES {
        write(&mut disk.kernel, 0, &data).await.unwrap();
    }
    disk.flush().await.unwrap();
    assert_eq!(started_at.elapsed(), 4 * ROUND_TRIP);
}

#[tokio::test(start_paused = true)]
async fn power_failures_lose_no_write_and_a_flush_makes_all_durable() {
    const BLOCKS: u64 = 8;
    for seed in 1..=test_support::rounds(3, 20_u64) {
        let mut state = seed;
        let mut random = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };
        let (mut disk, mut expected) = (CachedDisk::new().await, vec![0; BLOCKS as usize * BLOCK_BYTES]);
        for step in 1..=u8::MAX {
            let offset = random(BLOCKS) * BLOCK_BYTES as u64;
            let block = &mut expected[offset as usize..][..BLOCK_BYTES];
            match random(16) {
                0 => {
                    let mut host = disk.host.lock();
                    // The server may come back as another release.
                    (host.replies_until_power_failure, host.ignores_flags) = (Some(random(12)), random(4) == 0);
                }
                1 => {
                    disk.flush().await.unwrap();
                    assert!(disk.host.lock().durable.starts_with(&expected), "seed {seed}, step {step}");
                }
                2 => {
                    block.fill(step);
                    request(&mut disk.kernel, NBD_CMD_WRITE | FUA, offset, BLOCK_BYTES, block).await.unwrap();
                    assert!(disk.host.lock().durable[offset as usize..].starts_with(block), "seed {seed}, step {step}");
                }
                3..=5 => {
                    let data = read(&mut disk.kernel, offset, BLOCK_BYTES).await.unwrap();
                    assert!(data == block, "seed {seed}, step {step}");
                }
                operation => {
                    if operation == 6 {
                        request(&mut disk.kernel, NBD_CMD_TRIM, offset, BLOCK_BYTES, &[]).await.unwrap();
                    }
                    block.fill(step);
                    write(&mut disk.kernel, offset, block).await.unwrap();
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn short_lived_streams_empty_the_cache() {
    let fixture = Fixture::new().await;
    let (token, disks) = (fixture.attach("a", ReadWrite).await.unwrap(), fixture.disks.clone());
    let (mut kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
    let connect = move || std::future::ready(Ok(connect_with_byte_limit(disks.clone(), 20 * BLOCK_BYTES as u64)));
    tokio::spawn(async move { client::forward(client_end, &token, client::Mode::WriteBack, connect).await });
    for block in 0..40 {
        write(&mut kernel, block * BLOCK_BYTES as u64, &[1; BLOCK_BYTES]).await.unwrap();
    }
    request(&mut kernel, NBD_CMD_FLUSH, 0, 0, &[]).await.unwrap();
    assert!(fs::read(&fixture.volume).unwrap().starts_with(&[1; 40 * BLOCK_BYTES]));
}

#[tokio::test(start_paused = true)]
async fn writes_wait_while_the_cache_is_full_and_become_durable_without_a_flush() {
    let mut disk = CachedDisk::new().await;
    disk.host.lock().is_stalled = true;
    let mut completed_writes = 0;
    let write_many = async {
        for value in 1..=100 {
            write(&mut disk.kernel, 0, &vec![value; MAX_PAYLOAD_BYTES]).await.unwrap();
            completed_writes += usize::from(disk.host.lock().is_stalled);
        }
    };
    tokio::join!(write_many, async {
        sleep(Duration::from_secs(30)).await;
        disk.host.lock().is_stalled = false;
    });
    assert_eq!(completed_writes, (8 << 20) / MAX_PAYLOAD_BYTES - 1);
    write(&mut disk.kernel, 0, b"last").await.unwrap();
    sleep(Duration::from_secs(6)).await;
    assert!(disk.host.lock().durable.starts_with(b"last\x64"));
    drop(disk.kernel);
    timeout(ROUND_TRIP, disk.forwarder).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_flush_succeeds_after_a_cached_write_has_failed() {
    let mut disk = CachedDisk::new().await;
    write(&mut disk.kernel, DISK_BYTES, b"beyond the end").await.unwrap();
    assert_closed(disk.flush().await.unwrap_err());
    assert!(disk.forwarder_error().await.starts_with("the control plane could not store a write: Invalid argument"));
}

#[tokio::test(start_paused = true)]
async fn no_flush_succeeds_after_a_revocation() {
    let mut disk = CachedDisk::new().await;
    disk.host.lock().is_stalled = true;
    write(&mut disk.kernel, 0, b"cached").await.unwrap();
    disk.fixture.disks.revoke(&MachineId("a".into())).await.unwrap();
    disk.host.lock().is_stalled = false;
    assert_closed(disk.flush().await.unwrap_err());
    assert!(fs::read(&disk.fixture.volume).unwrap().starts_with(&[0; 6]));
    assert_eq!(disk.forwarder_error().await, "the control plane has detached the disk");
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_with_cached_writes_is_an_error() {
    let mut disk = CachedDisk::new().await;
    write(&mut disk.kernel, 0, b"cached").await.unwrap();
    assert_eq!(disk.forwarder_error().await, "the disk was disconnected with unflushed writes");
}

/// Every fsync of a FIFO fails, which shows when the server calls it.
#[tokio::test]
async fn the_server_replies_to_a_flush_or_an_ordinary_write_only_after_an_fsync() {
    let fixture = Fixture::new().await;
    fs::remove_file(&fixture.volume).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &fixture.volume, rustix::fs::Mode::RWXU).unwrap();
    let token = fixture.attach("a", ReadWrite).await.unwrap();
    for command in [NBD_CMD_FLUSH, NBD_CMD_WRITE, NBD_CMD_WRITE | FUA] {
        let mut stream = fixture.start_session(&token).await.0;
        request(&mut stream, NBD_CMD_WRITE | DEFERRED_SYNC, 0, 0, &[]).await.unwrap();
        assert_closed(request(&mut stream, command, 0, 0, &[]).await.unwrap_err());
    }

    // A client that never flushes gets an fsync after 16 MiB, for which each write counts as at least a page.
    let (mut stream, mut writes) = (fixture.start_session(&token).await.0, 0);
    while request(&mut stream, NBD_CMD_WRITE | DEFERRED_SYNC, 0, 0, &[]).await.is_ok() {
        writes += 1;
        assert!(writes < 4096);
    }
    assert!(writes > 4000, "{writes}");
}
