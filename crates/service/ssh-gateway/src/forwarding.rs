//! Forwards a client's TCP connections (`ssh -L`, `-D` and `-W`) to the loopback interface of its own VMs.
//!
//! The gateway never connects to the destination itself, and never rents a VM for it. It opens the same kind of channel
//! on the VM's SSH server. From the first forwarded connection to a VM until the client disconnects, it holds a lease
//! on that VM, which counts as one session.

use crate::GuestConnection;
use crate::input::Input;
use crate::lease::NAME_PREFIX;
use crate::replicas::{self, OwnerConnection};
use crate::server::{ConnectionState, Gateway};
use crate::session::{wait_for_end, wait_for_revocation};
use atproto::Did;
use rental::{Phase, Rental};
use runtime::Shutdown;
use russh::server::{ChannelOpenHandle, Msg};
use russh::{Channel, ChannelMsg, ChannelOpenFailure, ChannelWriteHalf, client};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// The name of the VM of a session channel, once that is known.
pub(crate) type SessionVm = watch::Receiver<Option<String>>;

/// The destination of a forwarded connection.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Destination {
    /// The name of a VM. `None` selects the VM of the connection's session.
    vm: Option<String>,
    /// A loopback address, or `localhost`.
    host: String,
    port: u16,
}

impl Destination {
    /// Accepts `localhost`, a loopback address, or the name of a VM.
    pub(crate) fn parse(host: &str, port: u32) -> Result<Self, ChannelOpenFailure> {
        let port = u16::try_from(port).map_err(|_| prohibited("the port must be at most 65535"))?;
        if host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
            Ok(Self { vm: None, host: host.into(), port })
        } else if host.starts_with(NAME_PREFIX) {
            Ok(Self { vm: Some(host.into()), host: "localhost".into(), port })
        } else {
            Err(prohibited(
                "only a VM's own ports can be forwarded; the host must be localhost, or ssh-NAME for LC_SESSION=NAME",
            ))
        }
    }
}

/// The client's side of a forwarded connection that has not been accepted yet.
pub(crate) struct Request {
    pub(crate) destination: Destination,
    /// The newest session channel of the connection.
    pub(crate) session: Option<SessionVm>,
    pub(crate) reply: ChannelOpenHandle,
    pub(crate) output: ChannelWriteHalf<Msg>,
    pub(crate) input: Arc<Input>,
    /// Triggered when either side has closed the channel.
    pub(crate) closed: Shutdown,
}

/// Serves the forwarded connections of one client connection.
pub(crate) struct Forwarder {
    gateway: Arc<Gateway>,
    connection: Arc<ConnectionState>,
    owner: Did,
    /// Set if another replica has the account's VMs.
    replica: Option<Arc<OwnerConnection>>,
    /// By the name of the VM.
    targets: Mutex<HashMap<String, Arc<Target>>>,
}

/// A VM to which a client forwards connections.
struct Target {
    /// Shared by the forwarded connections. It is replaced after a failure, such as a reboot of the VM.
    guest: Mutex<Option<Arc<dyn GuestConnection>>>,
    rental: Rental,
    /// Triggered when the lease has ended.
    ended: Shutdown,
}

impl Forwarder {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        connection: Arc<ConnectionState>,
        owner: Did,
        replica: Option<Arc<OwnerConnection>>,
    ) -> Self {
        Self { gateway, connection, owner, replica, targets: Mutex::default() }
    }

    /// Accepts or rejects a connection, and relays it until either side closes it.
    pub(crate) async fn serve(&self, request: Request) {
        let Request { destination, session, reply, output, input, closed } = request;
        let open = async {
            let permit = self.gateway.forwards.try_acquire(&self.owner).ok_or_else(|| {
                let limit = self.gateway.options.forwards_per_account;
                shortage(format!("too many forwarded connections; an account can have {limit}"))
            })?;
            if let Some(replica) = &self.replica {
                let host = destination.vm.as_deref().unwrap_or(&destination.host);
                let channel = replicas::open_tcp(replica, &self.connection, host, destination.port).await?;
                return Ok((permit, self.connection.owner_closed.clone(), channel));
            }
            let target = self.target(self.select_vm(&destination, session).await?).await?;
            let channel = target.ended.unless_triggered(self.open_channel(&target, &destination)).await;
            let channel = channel.ok_or_else(|| failed(format!("VM {} has ended", target.rental.name)))??;
            Ok::<_, ChannelOpenFailure>((permit, target.ended.clone(), channel))
        };
        match closed.unless_triggered(Box::pin(open)).await {
            Some(Ok((_permit, ended, channel))) => {
                reply.accept().await;
                let (mut reader, guest) = channel.split();
                let to_guest = async {
                    let _ = upload(&input, &guest).await;
                    // A client can close the channel while the end of its input is still queued.
                    closed.triggered().await;
                };
                let to_client = async {
                    while let Some(message) = reader.wait().await {
                        // After an error, the output is discarded, because it would block the VM's other channels.
                        match message {
                            ChannelMsg::Data { data } => drop(closed.unless_triggered(output.data_bytes(data)).await),
                            ChannelMsg::Eof if !closed.is_triggered() => drop(output.eof().await),
                            ChannelMsg::Close => break,
                            _ => {}
                        }
                    }
                };
                tokio::select! {
                    () = to_guest => {}
                    () = to_client => {}
                    () = ended.triggered() => {}
                }
                drop(reader);
                let _ = tokio::join!(guest.close(), closed.unless_triggered(output.close()));
            }
            Some(Err(failure)) => reply.reject(failure).await,
            None => {}
        }
        closed.trigger();
    }

    async fn select_vm(
        &self,
        destination: &Destination,
        session: Option<SessionVm>,
    ) -> Result<String, ChannelOpenFailure> {
        if let Some(name) = &destination.vm {
            return Ok(name.clone());
        }
        if let Some(mut session) = session {
            let name = session.wait_for(Option::is_some).await.ok().and_then(|name| name.clone());
            return name.ok_or_else(|| failed("the connection's session has no VM"));
        }
        // With -N or -W, OpenSSH opens no session channel, and therefore cannot send LC_SESSION.
        match &self.gateway.leases.reusable_names(&self.owner)[..] {
            [name] => Ok(name.clone()),
            [] => Err(failed("you have no VM to forward to; start one with a session that sets LC_SESSION")),
            names => Err(failed(format!("name the VM instead of localhost, as one of: {}", names.join(", ")))),
        }
    }

    /// Returns the target for a VM, and takes a lease on the VM unless the connection has one.
    async fn target(&self, name: String) -> Result<Arc<Target>, ChannelOpenFailure> {
        let mut targets = self.targets.lock().await;
        targets.retain(|_, target| !target.ended.is_triggered());
        if let Some(target) = targets.get(&name) {
            return Ok(target.clone());
        }
        let (gateway, owner) = (self.gateway.clone(), self.owner.clone());
        gateway.accounts.admit(&owner).await.map_err(|error| prohibited(error.message))?;
        let limit = gateway.options.sessions_per_account;
        let permit = gateway.sessions.try_acquire(&owner);
        let permit =
            permit.ok_or_else(|| shortage(format!("too many sessions; an account can run {limit} at once")))?;
        let lease = gateway.leases.join(&owner, &name, &gateway.options).await;
        let lease = lease.ok_or_else(|| failed(format!("you have no VM {name:.64}; start it with LC_SESSION")))?;
        let ended = self.connection.closed.child();
        let target = Arc::new(Target { guest: Mutex::default(), rental: lease.rental.clone(), ended: ended.clone() });
        targets.insert(name, target.clone());
        let running = (permit, gateway.running_tasks.subscribe(), self.connection.running_sessions.subscribe());
        runtime::spawn(async move {
            tokio::select! {
                never = lease.keep_alive() => match never {},
                _ = wait_for_revocation(&gateway, &owner) => {}
                _ = wait_for_end(&*gateway.vms, lease.rental.clone()) => {}
                () = tokio::time::sleep(gateway.options.sessions().session_lifetime) => {}
                () = ended.triggered() => {}
                () = gateway.shutdown.triggered() => {}
                () = replicas::wait_for_move(&gateway, &owner) => {}
            }
            ended.trigger();
            lease.renew().await;
            drop(running);
        });
        Ok(target)
    }

    async fn open_channel(
        &self,
        target: &Target,
        to: &Destination,
    ) -> Result<Channel<client::Msg>, ChannelOpenFailure> {
        let name = &target.rental.name;
        let mut broken = None;
        loop {
            let guest = self.connect(target, broken.as_ref()).await?;
            match guest.open_tcp(&to.host, to.port).await {
                Ok(channel) => return Ok(channel),
                Err(russh::Error::ChannelOpenFailure(_)) => {
                    return Err(failed(format!("VM {name} refused the connection to its port {}", to.port)));
                }
                Err(_) if broken.is_none() => broken = Some(guest),
                Err(_) => return Err(failed(format!("the connection to VM {name} was lost"))),
            }
        }
    }

    /// Returns the connection to a VM's SSH server, other than `broken`. Waits for the VM to boot.
    async fn connect(
        &self,
        target: &Target,
        broken: Option<&Arc<dyn GuestConnection>>,
    ) -> Result<Arc<dyn GuestConnection>, ChannelOpenFailure> {
        let mut current = target.guest.lock().await;
        if let Some(guest) = current.as_ref().filter(|guest| broken.is_none_or(|broken| !Arc::ptr_eq(guest, broken))) {
            return Ok(guest.clone());
        }
        let (vms, mut rental) = (&self.gateway.vms, target.rental.clone());
        while rental.phase != Phase::Ready {
            rental = vms.changed(&rental).await.ok_or_else(|| failed("the rental was deleted"))?;
        }
        let guest = vms.connect(&rental).await.map_err(|error| failed(error.message))?;
        Ok(current.insert(guest.into()).clone())
    }
}

/// Sends an EOF only if the client has.
async fn upload(input: &Input, guest: &ChannelWriteHalf<client::Msg>) -> Result<(), russh::Error> {
    while let Some(chunk) = input.next().await {
        guest.data_bytes(chunk).await?;
    }
    if input.is_aborted() { Ok(()) } else { guest.eof().await }
}

pub(crate) fn prohibited(reason: impl AsRef<str>) -> ChannelOpenFailure {
    failure(ChannelOpenFailure::AdministrativelyProhibited, reason.as_ref())
}

pub(crate) fn shortage(reason: impl AsRef<str>) -> ChannelOpenFailure {
    failure(ChannelOpenFailure::ResourceShortage, reason.as_ref())
}

fn failed(reason: impl AsRef<str>) -> ChannelOpenFailure {
    failure(ChannelOpenFailure::ConnectFailed, reason.as_ref())
}

/// OpenSSH prints the reason. It can quote other servers, which must not control the user's terminal.
pub(crate) fn failure(kind: ChannelOpenFailure, reason: &str) -> ChannelOpenFailure {
    ChannelOpenFailure::Other { code: kind.code(), reason: reason.replace(char::is_control, " ") }
}
