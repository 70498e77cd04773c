//! Moves frames between the sockets of the switch.
//!
//! Each port has a task that receives and a task that sends. A port whose queue is full drops frames, so a machine that
//! does not read delays no other. A machine that exceeds its bandwidth is read later, which pauses its network card.

use super::routes::{PortId, Routes};
use crate::network::MAX_FRAME_BYTES;
use compute_api::Throttle;
use ipnet::Ipv4Net;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;

/// The data that may wait for one port.
const MAX_QUEUED_BYTES: usize = 3 << 20;
/// The memory that a queued frame needs in addition to its content.
const FRAME_OVERHEAD_BYTES: usize = 128;

/// The ports of a switch. Its methods must be called within a tokio runtime.
#[derive(Default)]
pub(super) struct Switch {
    table: Arc<Mutex<Table>>,
    hub_tasks: JoinSet<()>,
    machines: BTreeMap<String, (PortId, JoinSet<()>)>,
    machines_added: u64,
}

#[derive(Default)]
struct Table {
    routes: Routes,
    queues: BTreeMap<PortId, Queue>,
}

struct Queue {
    frames: mpsc::UnboundedSender<(Vec<u8>, OwnedSemaphorePermit)>,
    free_bytes: Arc<Semaphore>,
}

impl Table {
    fn forward(&self, ingress: PortId, frame: &[u8]) {
        let Some(queue) = self.routes.select(ingress, frame).and_then(|port| self.queues.get(&port)) else { return };
        let size = (frame.len() + FRAME_OVERHEAD_BYTES) as u32;
        if let Ok(permit) = queue.free_bytes.clone().try_acquire_many_owned(size) {
            // The port may be closing.
            let _ = queue.frames.send((frame.to_vec(), permit));
        }
    }

    fn remove(&mut self, port: PortId) {
        self.routes.remove(port);
        self.queues.remove(&port);
    }
}

/// The limits of one machine, which its links share.
struct Throttles {
    from_machine: Arc<Throttle>,
    to_machine: Arc<Throttle>,
}

impl Throttles {
    fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        let throttle = || Arc::new(Throttle::new(bytes_per_second));
        Self { from_machine: throttle(), to_machine: throttle() }
    }
}

impl Switch {
    pub(super) fn set_hub_link(&mut self, socket: OwnedFd) -> io::Result<()> {
        self.hub_tasks = self.start_port(PortId::Hub, socket, &Throttles::new(None))?;
        Ok(())
    }

    /// Connects a machine. `cluster` has its socket and its Pod range. `uplink` has its other socket and that of its NAT.
    pub(super) fn add_machine(
        &mut self,
        id: String,
        cluster: Option<(OwnedFd, Ipv4Net)>,
        uplink: Option<(OwnedFd, OwnedFd)>,
        bytes_per_second: Option<NonZeroU64>,
    ) -> io::Result<()> {
        self.remove_machine(&id);
        self.machines_added += 1;
        let (port, throttles) = (PortId::Machine(self.machines_added), Throttles::new(bytes_per_second));
        let uplink = uplink.map(|(machine, nat)| io::Result::Ok((Link::new(machine)?, Link::new(nat)?))).transpose()?;
        let mut tasks = JoinSet::new();
        if let Some((socket, pod_cidr)) = cluster {
            tasks = self.start_port(port, socket, &throttles)?;
            self.table.lock().routes.insert(pod_cidr, port);
        }
        if let Some((machine, nat)) = uplink {
            tasks.spawn(relay(machine.clone(), nat.clone(), throttles.from_machine));
            tasks.spawn(relay(nat, machine, throttles.to_machine));
        }
        self.machines.insert(id, (port, tasks));
        Ok(())
    }

    pub(super) fn remove_machine(&mut self, id: &str) {
        if let Some((port, _tasks)) = self.machines.remove(id) {
            self.table.lock().remove(port);
        }
    }

    fn start_port(&self, port: PortId, socket: OwnedFd, throttles: &Throttles) -> io::Result<JoinSet<()>> {
        let (socket, (frames, mut queued_frames)) = (Link::new(socket)?, mpsc::unbounded_channel());
        self.table.lock().queues.insert(port, Queue { frames, free_bytes: Arc::new(Semaphore::new(MAX_QUEUED_BYTES)) });
        let mut tasks = JoinSet::new();

        let (receiver, table, throttle) = (socket.clone(), self.table.clone(), throttles.from_machine.clone());
        tasks.spawn(async move {
            let mut frame = vec![0; MAX_FRAME_BYTES];
            while let Ok(length) = receiver.receive(&mut frame).await {
                throttle.wait(length).await;
                table.lock().forward(port, &frame[..length]);
            }
        });

        let (table, throttle) = (self.table.clone(), throttles.to_machine.clone());
        tasks.spawn(async move {
            while let Some((frame, _permit)) = queued_frames.recv().await {
                throttle.wait(frame.len()).await;
                // An earlier release does not remove the machines that it stops. Any other error only loses the frame.
                if socket.send(&frame).await.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                    return table.lock().remove(port);
                }
            }
        });
        Ok(tasks)
    }
}

/// Copies frames in one direction of an uplink.
async fn relay(from: Arc<Link>, to: Arc<Link>, throttle: Arc<Throttle>) {
    let mut frame = vec![0; MAX_FRAME_BYTES];
    while let Ok(length) = from.receive(&mut frame).await {
        throttle.wait(length).await;
        // A failed send is ordinary packet loss.
        let _ = to.send(&frame[..length]).await;
    }
}

/// A datagram socket or a TAP device. Each read and write transfers one frame.
struct Link(AsyncFd<OwnedFd>);

impl Link {
    fn new(descriptor: OwnedFd) -> io::Result<Arc<Self>> {
        rustix::io::ioctl_fionbio(&descriptor, true)?;
        // The replacement is `unsafe`. This constructor is sound for a descriptor that it owns.
        #[allow(deprecated)]
        Ok(Arc::new(Self(AsyncFd::new(descriptor)?)))
    }

    async fn receive(&self, frame: &mut [u8]) -> io::Result<usize> {
        // A busy machine must not starve the others.
        tokio::task::coop::consume_budget().await;
        self.0.async_io(Interest::READABLE, |link| Ok(rustix::io::read(link, &mut *frame)?)).await
    }

    async fn send(&self, frame: &[u8]) -> io::Result<usize> {
        self.0.async_io(Interest::WRITABLE, |link| Ok(rustix::io::write(link, frame)?)).await
    }
}
