//! Tests the block cache and the read-ahead of images against the real server. A proxy delays and counts the replies.
//! The clock is paused, so the elapsed time counts round trips.

use super::*;
use client::BlockCache;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::{Instant, sleep};

const MIB: u64 = 1 << 20;
const BLOCK_BYTES: u64 = 16 << 10;
/// The last block is incomplete.
const IMAGE_BYTES: u64 = 24 * MIB + 4096;
const PROFILE_OFFSET: u64 = u64::MAX;
const PROFILE_BYTES: usize = 4096;
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// The content of the image repeats after this prime number of bytes.
const PERIOD_BYTES: u64 = 4099;

fn content(offset: u64, length: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..PERIOD_BYTES).map(|index| (index % 251) as u8).collect();
    period.repeat(length / period.len() + 2)[(offset % PERIOD_BYTES) as usize..][..length].to_vec()
}

async fn image_server() -> Fixture {
    let fixture = Fixture::new().await;
    fs::write(&fixture.volume, content(0, IMAGE_BYTES as usize)).expect("write the image");
    fixture
}

async fn attach(fixture: &Fixture, cluster: &str, machine: &str) -> String {
    match fixture.disks.attach_in_cluster(cluster, &MachineId(machine.into()), &fixture.volume, ReadOnly).await {
        Ok(DiskAddress::Link { export }) => export,
        other => panic!("cannot attach the image: {other:?}"),
    }
}

fn connect_with_delay(disks: RemoteDisks, received_bytes: Arc<AtomicU64>) -> DuplexStream {
    let (client_end, proxy_end) = duplex(STREAM_BUFFER_BYTES);
    let (mut from_client, mut to_client) = tokio::io::split(proxy_end);
    let (mut from_server, mut to_server) = tokio::io::split(connect(disks));
    let (sender, mut chunks) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
    tokio::spawn(async move {
        let mut buffer = [0; STREAM_BUFFER_BYTES];
        while let Ok(length @ 1..) = from_server.read(&mut buffer).await {
            received_bytes.fetch_add(length as u64, Ordering::Relaxed);
            let _ = sender.send((Instant::now() + ROUND_TRIP, buffer[..length].to_vec()));
        }
    });
    tokio::spawn(async move {
        while let Some((arrival, chunk)) = chunks.recv().await {
            tokio::time::sleep_until(arrival).await;
            to_client.write_all(&chunk).await?;
        }
        io::Result::Ok(())
    });
    client_end
}

struct Mount {
    kernel: DuplexStream,
    received_bytes: Arc<AtomicU64>,
}

impl Mount {
    /// Returns at the end of the handshake.
    async fn new(fixture: &Fixture, token: String, cache: BlockCache) -> Self {
        let (kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
        let received_bytes = Arc::new(AtomicU64::new(0));
        let counter = received_bytes.clone();
        let disks = fixture.disks.clone();
        let connect = move || std::future::ready(Ok(connect_with_delay(disks.clone(), counter.clone())));
        let mode = client::Mode::Image { size_bytes: IMAGE_BYTES, cache };
        tokio::spawn(async move { client::forward(client_end, &token, mode, connect).await });
        sleep(ROUND_TRIP).await;
        Self { kernel, received_bytes }
    }

    /// Reads a page of each block, one after another. Returns the number of round trips.
    async fn read_blocks(&mut self, blocks: impl IntoIterator<Item = u64>) -> u128 {
        let started_at = Instant::now();
        for offset in blocks.into_iter().map(|block| block * BLOCK_BYTES) {
            assert!(read(&mut self.kernel, offset, 4096).await.expect("read the image") == content(offset, 4096));
        }
        started_at.elapsed().as_millis() / ROUND_TRIP.as_millis()
    }
}

/// Reads blocks on a new node, and lets it save its profile. Returns the round trips and the number of fetched blocks.
async fn start(fixture: &Fixture, token: &str, blocks: impl IntoIterator<Item = u64>) -> (u128, u64) {
    let mut mount = Mount::new(fixture, token.to_owned(), BlockCache::default()).await;
    let round_trips = mount.read_blocks(blocks).await;
    sleep(Duration::from_secs(10)).await;
    (round_trips, mount.received_bytes.load(Ordering::Relaxed) / BLOCK_BYTES)
}

fn scattered_blocks(count: u64) -> impl Iterator<Item = u64> {
    (0..count).map(|index| index * 37 % 1024)
}

#[tokio::test(start_paused = true)]
async fn the_next_node_reads_ahead_a_start_that_is_larger_than_the_cache() {
    let fixture = image_server().await;
    assert_eq!(start(&fixture, &attach(&fixture, "web", "a").await, scattered_blocks(641)).await, (641, 641));
    fixture.disks.revoke(&MachineId("a".into())).await.unwrap();
    // One round trip fetches the first block and the profile, and each further one fetches 1 MiB.
    for machine in ["b", "c"] {
        assert_eq!(start(&fixture, &attach(&fixture, "web", machine).await, scattered_blocks(641)).await, (11, 641));
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_profile_wastes_4_mib_once() {
    let fixture = image_server().await;
    let token = attach(&fixture, "web", "a").await;
    let (mut stream, _) = fixture.start_session(&token).await;
    // Runs beyond the image, and repeated runs.
    let profile = [[255, 255, 255, 255], [0, 1, 0, 255], [0, 1, 0, 255], [0, 2, 0, 255]].concat().repeat(256);
    write(&mut stream, PROFILE_OFFSET, &profile).await.unwrap();
    assert_eq!(start(&fixture, &token, 0..10).await, (10, 10 + 4 * MIB / BLOCK_BYTES));
    assert_eq!(start(&fixture, &token, 0..10).await, (2, 10));
}

#[tokio::test(start_paused = true)]
async fn reads_after_the_first_minute_are_not_read_ahead() {
    let fixture = image_server().await;
    let token = attach(&fixture, "web", "a").await;
    let mut mount = Mount::new(&fixture, token.clone(), BlockCache::default()).await;
    for blocks in [0..10, 10..20] {
        mount.read_blocks(blocks).await;
        sleep(Duration::from_secs(60)).await;
    }
    assert_eq!(start(&fixture, &attach(&fixture, "web", "b").await, [0]).await, (1, 10));
}

#[tokio::test(start_paused = true)]
async fn isolation_a_profile_has_a_fixed_size_stays_in_its_cluster_and_is_deleted_with_the_image() {
    let fixture = image_server().await;
    let (mut own, _) = fixture.start_session(&attach(&fixture, "web", "a").await).await;
    let (mut other, _) = fixture.start_session(&attach(&fixture, "other", "b").await).await;
    write(&mut own, PROFILE_OFFSET, &[1; PROFILE_BYTES]).await.unwrap();
    let error = write(&mut own, PROFILE_OFFSET, &[2; PROFILE_BYTES + 1]).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    assert_eq!(read(&mut other, PROFILE_OFFSET, PROFILE_BYTES).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    write(&mut other, PROFILE_OFFSET, &[3; PROFILE_BYTES]).await.unwrap();
    sleep(Duration::from_secs(601)).await;
    assert_eq!(read(&mut own, PROFILE_OFFSET, PROFILE_BYTES).await.unwrap(), [1; PROFILE_BYTES]);

    fs::remove_file(&fixture.volume).unwrap();
    sleep(Duration::from_secs(601)).await;
    assert_eq!(read(&mut own, PROFILE_OFFSET, PROFILE_BYTES).await.unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[tokio::test(start_paused = true)]
async fn an_attachment_without_a_cluster_serves_the_image_without_a_profile() {
    let fixture = image_server().await;
    let mut mount = Mount::new(&fixture, fixture.attach("a", ReadOnly).await.unwrap(), BlockCache::default()).await;
    // The node tries to save its profile during these reads. A reconnect would take more round trips.
    assert_eq!(mount.read_blocks(0..300).await, 300);
}

#[tokio::test(start_paused = true)]
async fn the_images_of_a_node_share_a_cache_of_8_mib() {
    let fixture = image_server().await;
    let cache = BlockCache::default();
    let mut first = Mount::new(&fixture, attach(&fixture, "web", "a").await, cache.clone()).await;
    let mut second = Mount::new(&fixture, attach(&fixture, "other", "b").await, cache).await;
    assert_eq!(first.read_blocks(0..8 * MIB / BLOCK_BYTES).await, 512);
    assert_eq!(first.read_blocks(0..8 * MIB / BLOCK_BYTES).await, 0);
    assert_eq!(second.read_blocks([7]).await, 1);
    assert_eq!(first.read_blocks([1, 0]).await, 1);
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_of_a_block_fetch_it_once() {
    let fixture = image_server().await;
    let mut mount = Mount::new(&fixture, attach(&fixture, "web", "a").await, BlockCache::default()).await;
    let offsets = [15_000, 16_000, 0];
    for offset in offsets {
        send_request(&mut mount.kernel, NBD_CMD_READ, offset, 4096, &[]).await.unwrap();
    }
    // The last read needs only the first block.
    for offset in [0, 15_000, 16_000] {
        read_reply_header(&mut mount.kernel, offset).await.unwrap();
        let mut data = vec![0; 4096];
        mount.kernel.read_exact(&mut data).await.unwrap();
        assert!(data == content(offset, 4096));
    }
    assert_eq!(mount.received_bytes.load(Ordering::Relaxed) / BLOCK_BYTES, 2);
}

#[tokio::test(start_paused = true)]
async fn unaligned_reads_survive_reconnects_and_errors_are_not_cached() {
    let fixture = image_server().await;
    let token = attach(&fixture, "web", "a").await;
    let disks = fixture.disks.clone();
    let (mut kernel, client_end) = duplex(STREAM_BUFFER_BYTES);
    let connect = move || std::future::ready(Ok(connect_with_byte_limit(disks.clone(), 100_000)));
    let cache = BlockCache::default();
    let mode = client::Mode::Image { size_bytes: IMAGE_BYTES, cache };
    tokio::spawn(async move { client::forward(client_end, &token, mode, connect).await });
    for (offset, length) in [(50_000, 1), (512, MAX_PAYLOAD_BYTES), (IMAGE_BYTES - 5000, 5000), (0, 0)] {
        assert!(read(&mut kernel, offset, length).await.unwrap() == content(offset, length), "{offset}");
    }
    assert_eq!(Errno::from_io_error(&read(&mut kernel, IMAGE_BYTES, 1).await.unwrap_err()), Some(Errno::INVAL));
    assert_eq!(Errno::from_io_error(&write(&mut kernel, 0, b"x").await.unwrap_err()), Some(Errno::PERM));

    fs::write(&fixture.volume, []).unwrap();
    assert_eq!(Errno::from_io_error(&read(&mut kernel, MIB, 1).await.unwrap_err()), Some(Errno::IO));
    fs::write(&fixture.volume, content(0, IMAGE_BYTES as usize)).unwrap();
    assert_eq!(read(&mut kernel, MIB, 1).await.unwrap(), content(MIB, 1));
}
