//! A TCP proxy that serves as a load balancer, and simulates network partitions.

use anyhow::Result;
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

/// Holds back the data of some proxies. Like TCP's retransmissions, it delivers the data when the partition heals.
#[derive(Default)]
pub(super) struct Partition {
    state: Mutex<State>,
    healed: Condvar,
}

#[derive(Default)]
struct State {
    began_at: Option<Instant>,
    trigger: Option<&'static str>,
}

impl Partition {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn begin(&self) {
        self.state().began_at = Some(Instant::now());
    }

    /// Begins the partition with the first data that contains `text`.
    pub(super) fn begin_at(&self, text: &'static str) {
        self.state().trigger = Some(text);
    }

    pub(super) fn began_at(&self) -> Option<Instant> {
        self.state().began_at
    }

    pub(super) fn is_active(&self) -> bool {
        self.began_at().is_some()
    }

    pub(super) fn heal(&self) {
        *self.state() = State::default();
        self.healed.notify_all();
    }

    fn wait_to_deliver(&self, data: &[u8]) {
        let mut state = self.state();
        if state.trigger.take_if(|text| data.windows(text.len()).any(|window| window == text.as_bytes())).is_some() {
            state.began_at = Some(Instant::now());
        }
        self.healed.wait_while(&mut state, |state| state.began_at.is_some());
    }
}

/// Forwards each connection to the first backend that accepts it. Dropping it closes the listener.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    backends: Arc<Mutex<Vec<SocketAddr>>>,
    partition: Arc<Partition>,
    is_stopped: Arc<AtomicBool>,
}

impl Proxy {
    pub(super) fn start(backends: Vec<SocketAddr>, partition: Arc<Partition>) -> Result<Self> {
        let proxy = Self::listen(TcpListener::bind("127.0.0.1:0")?, partition, |to| TcpStream::connect(to))?;
        proxy.set_backends(backends);
        Ok(proxy)
    }

    /// Starts a proxy without backends. `connect` opens a connection to one of them.
    pub(super) fn listen(
        listener: TcpListener,
        partition: Arc<Partition>,
        connect: impl Fn(&[SocketAddr]) -> std::io::Result<TcpStream> + Send + 'static,
    ) -> Result<Self> {
        let (backends, is_stopped) = (Arc::default(), Arc::<AtomicBool>::default());
        let proxy = Self { address: listener.local_addr()?, backends, partition, is_stopped };
        let (backends, partition, is_stopped) =
            (proxy.backends.clone(), proxy.partition.clone(), proxy.is_stopped.clone());
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !is_stopped.load(Ordering::SeqCst)) {
                let backends = backends.lock().clone();
                let Ok(server) = connect(&backends) else { continue };
                let (client, server) = (Arc::new(client), Arc::new(server));
                for (from, to) in [(client.clone(), server.clone()), (server, client)] {
                    let partition = partition.clone();
                    thread::spawn(move || copy(&from, &to, &partition));
                }
            }
        });
        Ok(proxy)
    }

    pub(super) fn set_backends(&self, backends: Vec<SocketAddr>) {
        *self.backends.lock() = backends;
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        self.partition.heal();
        // This wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, partition: &Partition) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        partition.wait_to_deliver(&buffer[..length]);
        if length == 0 || to.write_all(&buffer[..length]).is_err() {
            let _ = to.shutdown(Shutdown::Write);
            return;
        }
    }
}
