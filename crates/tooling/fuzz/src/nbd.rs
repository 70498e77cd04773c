//! Sends NBD requests to the disk server, and replies to its client.

use compute_api::{DiskAccess, DiskAttacher, MachineId};
use node_api::disk::DiskAddress;
use remote_disks::{RemoteDisks, client};
use std::path::Path;
use tokio::io::{AsyncWriteExt, join, sink};

const DISK_BYTES: usize = 16 << 10;
const FILLER: u8 = 0xaa;

/// Returns requests, each followed by the separator and the server's side of the stream.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let cookie = 7_u64.to_be_bytes();
    let request = |command: u32, offset: u64, length: u32| {
        let magic = 0x2560_9513_u32.to_be_bytes();
        [&magic[..], &command.to_be_bytes(), &cookie, &offset.to_be_bytes(), &length.to_be_bytes()].concat()
    };
    let reply = |errno: u32| [&0x6744_6698_u32.to_be_bytes()[..], &errno.to_be_bytes(), &cookie].concat();
    let handshake = [crate::SEPARATOR, &[2], &(DISK_BYTES as u64).to_be_bytes()].concat();
    let data = || b"data".to_vec();
    vec![
        [request(1, 512, 4), data(), request(0, 512, 4), handshake.clone(), reply(0), reply(0), data()].concat(),
        [request(4, 0, 8192), request(3, 0, 0), request(0, u64::MAX, 1), handshake.clone(), reply(22)].concat(),
        [request(2, 0, 0), handshake].concat(),
    ]
}

pub(crate) fn run(input: &[u8]) {
    let parts = crate::split(input);
    let (requests, replies) = (parts[0], parts.get(1).copied().unwrap_or_default());
    let directory = crate::scratch_directory();
    crate::paused_runtime().block_on(async {
        let disks = RemoteDisks::open(directory.path(), compute_api::BandwidthLimits::default())
            .await
            .expect("the server starts");
        let writable = serve(&disks, &directory.path().join("volume"), DiskAccess::ReadWrite, requests).await;
        assert_eq!(writable.len(), DISK_BYTES, "the size of a disk has changed");
        let read_only = serve(&disks, &directory.path().join("image"), DiskAccess::ReadOnly, requests).await;
        assert!(read_only == [FILLER; DISK_BYTES], "a read-only disk has changed");
        for has_write_cache in [false, true] {
            forward(requests, replies, has_write_cache).await;
        }
    });
}

/// Exports a new file, executes the requests on it, and returns its content.
async fn serve(disks: &RemoteDisks, path: &Path, access: DiskAccess, requests: &[u8]) -> Vec<u8> {
    std::fs::write(path, [FILLER; DISK_BYTES]).expect("the file is writable");
    let Ok(DiskAddress::Link { export }) = disks.attach(&MachineId("machine".into()), path, access).await else {
        panic!("the file cannot be attached")
    };
    let stream = [export.as_bytes(), requests].concat();
    let _ = disks.serve(join(stream.as_slice(), sink())).await;
    std::fs::read(path).expect("the file is readable")
}

/// Runs the client until the replies end. When it reconnects, the server reports that the disk is detached.
async fn forward(requests: &[u8], replies: &[u8], has_write_cache: bool) {
    let (mut kernel, from_kernel) = tokio::io::duplex(requests.len() + 1);
    kernel.write_all(requests).await.expect("the requests fit into the buffer");
    let mut first_stream = Some(replies);
    let connect = || std::future::ready(Ok(join(first_stream.take().unwrap_or(&[0]), sink())));
    let socket = join(from_kernel, sink());
    let mode = if has_write_cache { client::Mode::WriteBack } else { client::Mode::WriteThrough };
    let _ = client::forward(socket, "token", mode, connect).await;
}
