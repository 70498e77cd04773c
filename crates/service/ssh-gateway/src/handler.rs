//! Serves the SSH messages of one client connection.
//!
//! Session channels and local port forwarding are accepted. russh rejects the other channel types, and requests for
//! remote port forwarding and agent forwarding.
//!
//! russh runs these callbacks in the task that also writes to the client, so none of them waits for a VM.

use crate::environment::Environment;
use crate::forwarding::{self, Destination, Forwarder, SessionVm};
use crate::input::Input;
use crate::login::{Identity, Login};
use crate::relay::{Client, Program, Terminal, TerminalSize};
use crate::replicas::{self, OwnerConnection};
use crate::server::{ConnectionState, Gateway};
use crate::session;
use atproto::Did;
use controller_runtime::CallBudget;
use runtime::Shutdown;
use russh::server::{Auth, ChannelOpenHandle, Msg, PublicKeyOffer, Session, VerifiedPublicKey};
use russh::{Channel, ChannelId, ChannelOpenFailure, ChannelWriteHalf, Pty, Sig};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// The amount of input that a client may send on a channel before it must wait for the gateway.
pub(crate) const WINDOW_BYTES: u32 = 1 << 20;
/// The amount of queued input on a connection above which the gateway throttles the client.
const THROTTLE_THRESHOLD_BYTES: usize = 1 << 20;
/// Only a client that ignores the window can fill a channel's queue this far.
const MAX_QUEUED_BYTES: usize = THROTTLE_THRESHOLD_BYTES + 3 * WINDOW_BYTES as usize;
/// russh refills the window whenever data arrives, and lets the handler choose only its size. With a smaller window
/// than this, russh would never refill it again, and the handler could not restore it.
const THROTTLED_WINDOW_BYTES: u32 = 2;
/// The delay of each refill while the client is throttled.
const THROTTLE_DELAY: Duration = Duration::from_millis(20);
/// An older connection cannot open channels, so that a shared one (`ControlMaster`) stops working after its key is
/// deleted.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(3600);
const MAX_SESSION_CHANNELS: usize = 10;
const MAX_QUEUED_SIGNALS: usize = 16;

type Result<T, E = russh::Error> = std::result::Result<T, E>;

pub(crate) struct Handler {
    gateway: Arc<Gateway>,
    state: Arc<ConnectionState>,
    address: IpAddr,
    login: Login,
    /// The account as which another replica has authenticated the client, until the login.
    forwarded_account: Option<Did>,
    /// Set if another replica owns the account.
    replica: Option<Arc<OwnerConnection>>,
    identity: Identity,
    budget: Option<CallBudget>,
    connected_at: Instant,
    channels: HashMap<ChannelId, OpenChannel>,
    /// Created for the first forwarded connection.
    forwarder: Option<Arc<Forwarder>>,
    /// The VM of the newest session channel, to which `localhost` refers.
    session_vm: Option<SessionVm>,
    /// Whether the window was just refilled while the client is throttled.
    must_delay: bool,
}

/// The handler's side of a channel.
struct OpenChannel {
    input: Arc<Input>,
    /// Triggered when either side has closed the channel.
    closed: Shutdown,
    /// `None` for a forwarded connection.
    session: Option<SessionChannel>,
}

/// The state that only a session channel has.
struct SessionChannel {
    signals: mpsc::Sender<Sig>,
    size: watch::Sender<TerminalSize>,
    /// `None` once the client has requested a shell or a command.
    setup: Option<Setup>,
}

/// The parts of a channel that move to its session when that starts.
struct Setup {
    output: ChannelWriteHalf<Msg>,
    signals: mpsc::Receiver<Sig>,
    terminal: Option<Terminal>,
    environment: Environment,
    vm_name: watch::Sender<Option<String>>,
}

impl Handler {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        address: IpAddr,
        forwarded_account: Option<Did>,
        state: Arc<ConnectionState>,
    ) -> Self {
        Self {
            address,
            forwarded_account,
            replica: None,
            budget: None,
            login: Login::new(gateway.clone(), address),
            identity: Err("the connection has not authenticated".into()),
            connected_at: Instant::now(),
            channels: HashMap::new(),
            forwarder: None,
            session_vm: None,
            must_delay: false,
            gateway,
            state,
        }
    }

    async fn complete_login(&mut self, account: Did) -> Identity {
        let account = self.login.complete(account).await?;
        self.budget = self.gateway.accounts.budget(&account).await.map_err(|error| error.message)?;
        Ok(account)
    }

    /// Admits an account whose key the client has proved to hold, and connects to the replica that owns it.
    async fn admit(&mut self, account: Did) -> Identity {
        let account = self.complete_login(account).await?;
        self.replica = Box::pin(replicas::connect(&self.gateway, &account, self.address, &self.state)).await?;
        Ok(account)
    }

    /// Ends the authentication. Without an account, the client's session only prints the explanation.
    fn accept(&mut self, identity: Identity) -> Auth {
        if identity.is_ok() {
            self.state.authenticated.trigger();
        }
        self.identity = identity;
        Auth::Accept
    }

    fn remove_closed_channels(&mut self) {
        self.channels.retain(|_, channel| !channel.closed.is_triggered());
    }

    fn session(&mut self, id: ChannelId) -> Option<&mut SessionChannel> {
        self.channels.get_mut(&id)?.session.as_mut()
    }

    fn setup(&mut self, id: ChannelId) -> Option<&mut Setup> {
        self.session(id)?.setup.as_mut()
    }

    /// Checks a request to forward a connection, as far as that needs no waiting.
    fn admit_forwarding(&mut self, host: &str, port: u32) -> Result<(Arc<Forwarder>, Destination), ChannelOpenFailure> {
        let owner = self.identity.clone().map_err(forwarding::prohibited)?;
        if self.connected_at.elapsed() > MAX_CONNECTION_AGE.max(self.gateway.options.sessions().session_lifetime) {
            return Err(forwarding::shortage("this connection is too old to forward ports; connect again"));
        }
        let destination = Destination::parse(host, port)?;
        let create = || Arc::new(Forwarder::new(self.gateway.clone(), self.state.clone(), owner, self.replica.clone()));
        Ok((self.forwarder.get_or_insert_with(create).clone(), destination))
    }

    /// Starts the channel's session, unless it has started already.
    fn start(&mut self, id: ChannelId, program: Program, session: &mut Session) -> Result<()> {
        let Some(OpenChannel { input, closed, session: Some(channel) }) = self.channels.get_mut(&id) else {
            return session.channel_failure(id);
        };
        let Some(Setup { output, signals, terminal, environment, vm_name }) = channel.setup.take() else {
            return session.channel_failure(id);
        };
        let (input, size) = (input.clone(), channel.size.subscribe());
        let (connection, signals) = (session.handle(), signals.into());
        let client = Client { output, connection, input, signals, terminal, size, has_sent_eof: false.into(), vm_name };
        let (gateway, identity, closed) = (self.gateway.clone(), self.identity.clone(), closed.clone());
        let running = (gateway.running_tasks.subscribe(), self.state.running_sessions.subscribe());
        let replica = self.replica.clone();
        runtime::spawn(async move {
            match replica {
                Some(replica) => {
                    Box::pin(replicas::run_session(&replica, environment, &program, &client, &closed)).await
                }
                None => Box::pin(session::run(&gateway, identity, environment, &program, &client, &closed)).await,
            }
            drop(running);
        });
        session.channel_success(id)
    }
}

fn reply(session: &mut Session, id: ChannelId, is_success: bool) -> Result<()> {
    if is_success { session.channel_success(id) } else { session.channel_failure(id) }
}

impl russh::server::Handler for Handler {
    type Error = russh::Error;

    async fn auth_none(&mut self, user: &str) -> Result<Auth> {
        let identity = match self.forwarded_account.take() {
            Some(account) => self.complete_login(account).await,
            None => match self.login.obstacle(user).await {
                Some(explanation) => Err(explanation),
                None => return Ok(Auth::reject()),
            },
        };
        Ok(self.accept(identity))
    }

    async fn auth_publickey_offered(&mut self, user: &str, offer: PublicKeyOffer<'_>) -> Result<Auth> {
        let may_continue = self.login.obstacle(user).await.is_some()
            || self.login.owner_of(user, offer.public_key, offer.algorithm).is_some();
        Ok(if may_continue { Auth::Accept } else { Auth::reject() })
    }

    async fn auth_publickey(&mut self, user: &str, key: VerifiedPublicKey<'_>) -> Result<Auth> {
        let identity = match self.login.obstacle(user).await {
            Some(explanation) => Err(explanation),
            None => match self.login.owner_of(user, key.public_key, key.algorithm) {
                Some(did) => self.admit(did).await,
                None => return Ok(Auth::reject()),
            },
        };
        Ok(self.accept(identity))
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<()> {
        self.remove_closed_channels();
        let is_too_old = self.connected_at.elapsed() > MAX_CONNECTION_AGE;
        let limit = if self.identity.is_ok() { MAX_SESSION_CHANNELS } else { 1 };
        if is_too_old || self.channels.values().filter(|channel| channel.session.is_some()).count() >= limit {
            reply.reject(ChannelOpenFailure::ResourceShortage).await;
            return Ok(());
        }
        // russh blocks the connection while the read half is full. Without it, messages reach only the callbacks.
        let (_, output) = channel.split();
        let (id, (signals, signal_receiver)) = (output.id(), mpsc::channel(MAX_QUEUED_SIGNALS));
        let (vm_name, session_vm) = watch::channel(None);
        self.session_vm = Some(session_vm);
        let environment = Environment::default();
        let setup = Setup { output, signals: signal_receiver, terminal: None, environment, vm_name };
        let session = Some(SessionChannel { signals, size: watch::Sender::default(), setup: Some(setup) });
        self.channels.insert(id, OpenChannel { input: Arc::default(), closed: self.state.closed.child(), session });
        reply.accept().await;
        Ok(())
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _: &str,
        _: u32,
        reply: ChannelOpenHandle,
        _: &mut Session,
    ) -> Result<()> {
        self.remove_closed_channels();
        let (forwarder, destination) = match self.admit_forwarding(host, port) {
            Ok(admitted) => admitted,
            Err(failure) => {
                reply.reject(failure).await;
                return Ok(());
            }
        };
        let (_, output) = channel.split();
        let (input, closed) = (Arc::<Input>::default(), self.state.closed.child());
        self.channels.insert(output.id(), OpenChannel { input: input.clone(), closed: closed.clone(), session: None });
        let request =
            forwarding::Request { destination, session: self.session_vm.clone(), reply, output, input, closed };
        runtime::spawn(async move { forwarder.serve(request).await });
        Ok(())
    }

    async fn channel_close(&mut self, id: ChannelId, _: &mut Session) -> Result<()> {
        if let Some(channel) = self.channels.remove(&id) {
            channel.input.close();
            channel.closed.trigger();
        }
        Ok(())
    }

    async fn channel_eof(&mut self, id: ChannelId, _: &mut Session) -> Result<()> {
        if let Some(channel) = self.channels.get(&id) {
            channel.input.push_eof();
        }
        Ok(())
    }

    fn adjust_window(&mut self, _: ChannelId, _: u32) -> u32 {
        self.remove_closed_channels();
        // russh has one window size for all channels of a connection.
        let queued: usize = self.channels.values().map(|channel| channel.input.queued_bytes()).sum();
        self.must_delay = queued > THROTTLE_THRESHOLD_BYTES;
        if self.must_delay { THROTTLED_WINDOW_BYTES } else { WINDOW_BYTES }
    }

    async fn data(&mut self, id: ChannelId, data: &[u8], _: &mut Session) -> Result<()> {
        if let Some(channel) = self.channels.get(&id).filter(|_| self.identity.is_ok()) {
            if channel.input.queued_bytes() + data.len() > MAX_QUEUED_BYTES {
                return Err(std::io::Error::other("the client has exceeded the channel's window").into());
            }
            let input = channel.input.clone();
            if let Some(budget) = &self.budget {
                input.reserve(budget, data.len()).await?;
            }
            input.push(data);
        }
        if std::mem::take(&mut self.must_delay) {
            tokio::time::sleep(THROTTLE_DELAY).await;
        }
        Ok(())
    }

    async fn pty_request(
        &mut self,
        id: ChannelId,
        term: &str,
        columns: u32,
        rows: u32,
        width_pixels: u32,
        height_pixels: u32,
        modes: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<()> {
        let Some(setup) = self.setup(id) else { return session.channel_failure(id) };
        // russh replaces each mode that it does not know with the end marker.
        let modes = modes.iter().copied().filter(|(mode, _)| *mode != Pty::TTY_OP_END).collect();
        setup.terminal = Some(Terminal { name: term.into(), modes });
        self.window_change_request(id, columns, rows, width_pixels, height_pixels, session).await
    }

    async fn window_change_request(
        &mut self,
        id: ChannelId,
        columns: u32,
        rows: u32,
        width_pixels: u32,
        height_pixels: u32,
        session: &mut Session,
    ) -> Result<()> {
        let size = TerminalSize { columns, rows, width_pixels, height_pixels };
        reply(session, id, self.session(id).map(|channel| channel.size.send_replace(size)).is_some())
    }

    async fn env_request(&mut self, id: ChannelId, name: &str, value: &str, session: &mut Session) -> Result<()> {
        reply(session, id, self.setup(id).is_some_and(|setup| setup.environment.set(name, value)))
    }

    async fn signal(&mut self, id: ChannelId, signal: Sig, session: &mut Session) -> Result<()> {
        reply(session, id, self.session(id).is_some_and(|channel| channel.signals.try_send(signal).is_ok()))
    }

    async fn shell_request(&mut self, id: ChannelId, session: &mut Session) -> Result<()> {
        self.start(id, Program::Shell, session)
    }

    async fn exec_request(&mut self, id: ChannelId, command: &[u8], session: &mut Session) -> Result<()> {
        self.start(id, Program::Command(command.into()), session)
    }

    async fn subsystem_request(&mut self, id: ChannelId, name: &str, session: &mut Session) -> Result<()> {
        if name == "sftp" { self.start(id, Program::Sftp, session) } else { session.channel_failure(id) }
    }

    async fn x11_request(
        &mut self,
        id: ChannelId,
        _: bool,
        _: &str,
        _: &str,
        _: u32,
        session: &mut Session,
    ) -> Result<()> {
        session.channel_failure(id)
    }
}
