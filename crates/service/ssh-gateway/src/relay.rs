//! Connects a client's session channel to one on a VM.
//!
//! Each direction waits for its receiver's SSH window, independently of the other. Signals and size changes overtake
//! input that the VM has not read.

use crate::input::Input;
use crate::{GuestConnection, signals};
use russh::server::{Handle, Msg};
use russh::{ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Pty, Sig, client};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, mpsc, watch};

/// The type of extended data that carries standard error.
const STDERR: u32 = 1;

type GuestWriter = ChannelWriteHalf<client::Msg>;

/// The client's side of a session.
pub(crate) struct Client {
    pub(crate) output: ChannelWriteHalf<Msg>,
    pub(crate) connection: Handle,
    pub(crate) input: Arc<Input>,
    pub(crate) signals: Mutex<mpsc::Receiver<Sig>>,
    pub(crate) terminal: Option<Terminal>,
    pub(crate) size: watch::Receiver<TerminalSize>,
    /// Whether the VM has ended its output. OpenSSH disconnects if more follows.
    pub(crate) has_sent_eof: AtomicBool,
    /// Receives the name of the session's VM, to which the client can then forward ports.
    pub(crate) vm_name: watch::Sender<Option<String>>,
}

/// The pseudo-terminal that a client has requested.
pub(crate) struct Terminal {
    /// The value of `TERM`.
    pub(crate) name: String,
    pub(crate) modes: Vec<(Pty, u32)>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct TerminalSize {
    pub(crate) columns: u32,
    pub(crate) rows: u32,
    pub(crate) width_pixels: u32,
    pub(crate) height_pixels: u32,
}

/// The program that a client has asked to run.
pub(crate) enum Program {
    Shell,
    Command(Vec<u8>),
    /// The SFTP subsystem, which `scp` uses too.
    Sftp,
}

impl Program {
    /// Whether this is the remote end of `sftp`, `scp` or `rsync`.
    pub(crate) fn copies_files(&self) -> bool {
        match self {
            Self::Shell => false,
            Self::Command(line) => line.starts_with(b"scp ") || line.starts_with(b"rsync --server "),
            Self::Sftp => true,
        }
    }
}

/// The way in which a program ended.
pub(crate) enum Exit {
    Code(u32),
    Signal { signal: Sig, core_dumped: bool, message: String },
}

/// The reason that a program's exit is unknown.
pub(crate) enum RelayError {
    /// The VM's SSH server refused the terminal or the program.
    Refused,
    /// One of the two connections failed.
    Disconnected,
}

/// The way in which the client's signals reach the program.
#[derive(Clone, Copy)]
pub(crate) enum SignalPath<'a> {
    /// A command in a second session on this connection to a VM.
    Command(&'a dyn GuestConnection),
    /// A request on the session's channel, which the gateway of another replica supports.
    Channel,
}

impl From<russh::Error> for RelayError {
    fn from(_: russh::Error) -> Self {
        Self::Disconnected
    }
}

impl Client {
    /// Writes a line to the client's standard error.
    pub(crate) async fn print(&self, line: &str) {
        if self.has_sent_eof.load(Ordering::Relaxed) {
            return;
        }
        // The text can quote other servers, which must not control the user's terminal.
        let mut line = line.replace(char::is_control, " ");
        // The client puts its terminal in raw mode if it has requested a pseudo-terminal.
        line.push_str(if self.terminal.is_some() { "\r\n" } else { "\n" });
        let _ = self.output.extended_data_bytes(STDERR, line).await;
    }

    /// Waits for a signal, or for Ctrl-C on the terminal. Use it only before the program has started.
    pub(crate) async fn interrupted(&self) {
        let mut signals = self.signals.lock().await;
        tokio::select! {
            _ = signals.recv() => {}
            () = self.input.wait_for_ctrl_c(), if self.terminal.is_some() => {}
        }
    }

    /// Reports the exit and closes the channel.
    pub(crate) async fn finish(&self, exit: Exit) {
        // These calls fail only if the connection has closed.
        match exit {
            Exit::Code(code) => drop(self.output.exit_status(code).await),
            Exit::Signal { signal, core_dumped, message } => {
                let id = self.output.id();
                let _ = self.connection.exit_signal_request(id, signal, core_dumped, message, String::new()).await;
            }
        }
        let _ = self.output.close().await;
    }
}

/// Starts `program` on the VM, and relays its streams until the VM closes the channel.
pub(crate) async fn run(
    client: &Client,
    connection: &dyn GuestConnection,
    program: &Program,
    environment: &BTreeMap<String, String>,
) -> Result<Exit, RelayError> {
    let (reader, guest) = connection.open_session().await?.split();
    run_channel(client, reader, &guest, program, environment, SignalPath::Command(connection)).await
}

/// Like [`run`], on a session channel that the caller has opened.
pub(crate) async fn run_channel(
    client: &Client,
    reader: ChannelReadHalf,
    guest: &GuestWriter,
    program: &Program,
    environment: &BTreeMap<String, String>,
    signal_path: SignalPath<'_>,
) -> Result<Exit, RelayError> {
    let mut size = client.size.clone();
    if let Some(Terminal { name, modes }) = &client.terminal {
        let TerminalSize { columns, rows, width_pixels, height_pixels } = *size.borrow_and_update();
        guest.request_pty(true, name, columns, rows, width_pixels, height_pixels, modes).await?;
    }
    for (name, value) in environment {
        guest.set_env(false, name, value).await?;
    }
    match program {
        Program::Shell => guest.request_shell(true).await?,
        Program::Command(command) => guest.exec(true, command.as_slice()).await?,
        Program::Sftp => guest.request_subsystem(true, "sftp").await?,
    }
    // A failure in this direction leaves output to be delivered, and then shows as the end of `reader`.
    let to_guest = async {
        let _ = tokio::join!(
            forward_input(&client.input, guest),
            forward_sizes(size, guest),
            forward_signals(client, guest, signal_path)
        );
        std::future::pending().await
    };
    tokio::select! {
        exit = forward_output(reader, client) => exit,
        never = to_guest => never,
    }
}

async fn forward_input(input: &Input, guest: &GuestWriter) -> Result<(), russh::Error> {
    while let Some(chunk) = input.next().await {
        guest.data_bytes(chunk).await?;
    }
    guest.eof().await
}

async fn forward_sizes(mut size: watch::Receiver<TerminalSize>, guest: &GuestWriter) -> Result<(), russh::Error> {
    while size.changed().await.is_ok() {
        let TerminalSize { columns, rows, width_pixels, height_pixels } = *size.borrow_and_update();
        guest.window_change(columns, rows, width_pixels, height_pixels).await?;
    }
    Ok(())
}

async fn forward_signals(client: &Client, guest: &GuestWriter, path: SignalPath<'_>) {
    while let Some(signal) = client.signals.lock().await.recv().await {
        let delivered = match path {
            SignalPath::Command(connection) => signals::deliver(connection, &signal).await,
            SignalPath::Channel => guest.signal(signal).await,
        };
        if let Err(error) = delivered {
            tracing::debug!(%error, "cannot deliver a signal to a VM");
        }
    }
}

async fn forward_output(mut guest: ChannelReadHalf, client: &Client) -> Result<Exit, RelayError> {
    let mut exit = None;
    // Output can follow the exit status, so only the closing of the channel proves that it is complete.
    while let Some(message) = guest.wait().await {
        match message {
            ChannelMsg::Data { data } => client.output.data_bytes(data).await?,
            ChannelMsg::ExtendedData { data, ext } => client.output.extended_data_bytes(ext, data).await?,
            ChannelMsg::Eof => {
                client.has_sent_eof.store(true, Ordering::Relaxed);
                client.output.eof().await?;
            }
            ChannelMsg::ExitStatus { exit_status } => exit = Some(Exit::Code(exit_status)),
            ChannelMsg::ExitSignal { signal_name, core_dumped, error_message, .. } => {
                exit = Some(Exit::Signal { signal: signal_name, core_dumped, message: error_message });
            }
            ChannelMsg::Failure => return Err(RelayError::Refused),
            ChannelMsg::Close => return exit.ok_or(RelayError::Disconnected),
            _ => {}
        }
    }
    Err(RelayError::Disconnected)
}
