//! A relay through which Odin, the discovery service, probes workers (services without a network address). Its Unix
//! socket is next to the registry file, in which the daemon lists the expected processes.
//!
//! A worker listens in its private `/tmp`, which only the daemon can enter. The daemon just copies frames; Odin picks
//! the nonce and checks the signatures.

use crate::util::http::{ACCEPT_BACKOFF, Result};
use idunn_runtime::{Digest, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, Name, read_frame, write_frame};
use rustix::fs::{Mode, OFlags};
use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const IO_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CONNECTIONS: usize = 64;

/// Opens a connection that carries one health probe to an instance.
pub(super) fn connect(registry_path: &Path, target: &Name, instance: &Digest) -> io::Result<UnixStream> {
    let mut stream = with_socket_path(registry_path, |path| UnixStream::connect(path))?;
    write_frame(&mut stream, format!("{target} {instance}").as_bytes())?;
    Ok(stream)
}

/// Relays requests from clients whose user ID passes `is_allowed`. Returns only if it cannot listen.
pub(crate) fn serve(
    registry_path: &Path,
    is_allowed: impl Fn(u32) -> bool,
    connect_worker: impl Fn(&Name, &Digest) -> Result<UnixStream> + Sync,
) -> io::Result<()> {
    let listener = with_socket_path(registry_path, |path| {
        // If a stale socket stays, `bind` reports it.
        let _ = fs::remove_file(path);
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o666))?;
        Ok(listener)
    })?;
    // Each connection holds one clone, so the reference count tracks the number of connections.
    let connect_worker = Arc::new(&connect_worker);
    std::thread::scope(|scope| {
        loop {
            let Ok((client, _)) = listener.accept() else {
                std::thread::sleep(ACCEPT_BACKOFF);
                continue;
            };
            let peer = rustix::net::sockopt::socket_peercred(&client);
            if Arc::strong_count(&connect_worker) <= MAX_CONNECTIONS
                && peer.is_ok_and(|peer| is_allowed(peer.uid.as_raw()))
            {
                let connect_worker = connect_worker.clone();
                // Any failure closes the connection, which Odin reports as a missing health report.
                let _ = std::thread::Builder::new().spawn_scoped(scope, move || forward(client, *connect_worker));
            }
        }
    })
}

fn forward(mut client: UnixStream, connect_worker: impl Fn(&Name, &Digest) -> Result<UnixStream>) -> Result<()> {
    let header = String::from_utf8(receive(&mut client, MAX_REQUEST_BYTES)?)?;
    let (target, instance) = header.split_once(' ').ok_or("malformed header")?;
    let mut worker = connect_worker(&target.parse()?, &instance.parse()?)?;
    write_frame(&mut worker, &receive(&mut client, MAX_REQUEST_BYTES)?)?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(write_frame(&mut client, &receive(&mut worker, MAX_RESPONSE_BYTES)?)?)
}

fn receive(stream: &mut UnixStream, max_bytes: usize) -> io::Result<Vec<u8>> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    read_frame(stream, max_bytes)?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Names the socket through a descriptor of its directory, because socket paths are limited to 107 bytes.
fn with_socket_path<T>(registry_path: &Path, action: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let directory = rustix::fs::open(registry_path.with_file_name("."), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    action(Path::new(&format!("/proc/self/fd/{}/relay.sock", directory.as_raw_fd())))
}
