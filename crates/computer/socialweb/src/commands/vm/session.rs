//! Runs a command or a shell over an SSH connection, with this process's standard input and output.

use super::stdio::{self, Chunk, Output, RawMode};
use crate::arguments::vm::SessionFlags;
use crate::commands::signals::SIGNAL_EXIT_BASE;
use anyhow::{Context, Result, bail};
use rental_client::ssh::Connection;
use russh::client::Msg;
use russh::{ChannelMsg, ChannelReadHalf, ChannelWriteHalf, Pty, Sig};
use std::convert::Infallible;
use std::io::{ErrorKind, IsTerminal};
use std::time::Duration;

/// The time between the end of a command and the end of the connection, in a VM that shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Windows has no signal for a change of the terminal's size.
const RESIZE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The program to run in the VM.
pub(super) struct Command {
    /// A command line for root's shell. `None` starts the shell itself.
    pub(super) line: Option<String>,
    /// Whether the user has asked for a pseudo-terminal.
    pub(super) wants_terminal: bool,
}

impl From<SessionFlags> for Command {
    fn from(SessionFlags { exec, tty, words }: SessionFlags) -> Self {
        let line = match &words[..] {
            [] => exec,
            [line] => Some(line.clone()),
            words => Some(join_quoted(words)),
        };
        Self { line, wants_terminal: tty }
    }
}

/// Returns a command line that a POSIX shell splits into exactly these words.
pub(super) fn join_quoted(words: &[String]) -> String {
    let quote = |(index, word): (usize, &String)| {
        // In the first word, `=` would make an assignment.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,@+".contains(c) || (c == '=' && index > 0);
        let needs_no_quotes = !word.is_empty() && !word.starts_with('=') && word.chars().all(is_plain);
        if needs_no_quotes { word.clone() } else { format!("'{}'", word.replace('\'', r"'\''")) }
    };
    words.iter().enumerate().map(quote).collect::<Vec<_>>().join(" ")
}

/// The way in which a session ended.
#[derive(PartialEq)]
pub(super) enum Exit {
    /// The command's exit code, or 128 plus the number of the signal that ended it.
    Code(u8),
    /// The connection closed before the command's end was reported, or the VM is shutting down.
    ConnectionLost,
}

/// Runs the command until it exits and all of its output is written.
pub(super) async fn run(connection: &Connection, command: &Command) -> Result<Exit> {
    let has_terminal = command.wants_terminal || (command.line.is_none() && std::io::stdin().is_terminal());
    let channel = match connection.channel_open_session().await {
        Ok(channel) => channel,
        Err(_) if connection.is_closed() => return Ok(Exit::ConnectionLost),
        Err(error) => return Err(error).context("the VM refused to open an SSH session"),
    };
    let (reader, writer) = channel.split();
    if start(&writer, command, has_terminal).await.is_err() {
        return Ok(Exit::ConnectionLost);
    }
    let _raw_mode = has_terminal.then(RawMode::enter);
    let resizes = async { if has_terminal { forward_resizes(&writer).await } else { Ok(()) } };
    // A failure to send means that the channel is closing, which the reader reports.
    let send = async {
        let _ = tokio::join!(forward_input(&writer), resizes);
        std::future::pending::<Infallible>().await
    };
    let exit = tokio::select! {
        exit = forward_output(reader) => exit?,
        never = send => match never {},
    };
    // A VM that shuts down ends its commands with one of these signals, and then closes the connection.
    let shutdown_codes = [Sig::HUP, Sig::TERM, Sig::KILL].map(|signal| Exit::Code(signal_exit_code(&signal)));
    let is_shutdown = shutdown_codes.contains(&exit) && closes_soon(connection).await;
    Ok(if is_shutdown { Exit::ConnectionLost } else { exit })
}

async fn closes_soon(connection: &Connection) -> bool {
    let closed = async {
        while !connection.is_closed() {
            tokio::time::sleep(SHUTDOWN_POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(SHUTDOWN_TIMEOUT, closed).await.is_ok()
}

async fn start(writer: &ChannelWriteHalf<Msg>, command: &Command, has_terminal: bool) -> Result<(), russh::Error> {
    if has_terminal {
        let term = std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned());
        let (columns, rows) = stdio::window_size();
        writer.request_pty(true, &term, columns, rows, 0, 0, &[(Pty::IUTF8, 1)]).await?;
    }
    match &command.line {
        Some(line) => writer.exec(true, line.as_str()).await,
        None => writer.request_shell(true).await,
    }
}

async fn forward_input(writer: &ChannelWriteHalf<Msg>) -> Result<(), russh::Error> {
    let mut input = stdio::read_input();
    while let Some(data) = input.recv().await {
        writer.data_bytes(data).await?;
    }
    writer.eof().await
}

async fn forward_resizes(writer: &ChannelWriteHalf<Msg>) -> Result<(), russh::Error> {
    let mut sent_size = None;
    loop {
        let (columns, rows) = stdio::window_size();
        if sent_size != Some((columns, rows)) {
            writer.window_change(columns, rows, 0, 0).await?;
            sent_size = Some((columns, rows));
        }
        tokio::time::sleep(RESIZE_POLL_INTERVAL).await;
    }
}

async fn forward_output(mut reader: ChannelReadHalf) -> Result<Exit> {
    let output = Output::new();
    // The exit status can precede the last output, so a session also needs the end of its output to be complete.
    let mut code = None;
    let mut is_complete = false;
    let mut is_writable = true;
    while is_writable && let Some(message) = reader.wait().await {
        match message {
            ChannelMsg::Data { data } => is_writable = output.write(Chunk::Stdout(data)).await,
            ChannelMsg::ExtendedData { data, .. } => is_writable = output.write(Chunk::Stderr(data)).await,
            ChannelMsg::ExitStatus { exit_status } => code = Some(exit_status.try_into().unwrap_or(u8::MAX)),
            ChannelMsg::ExitSignal { signal_name, .. } => code = Some(signal_exit_code(&signal_name)),
            ChannelMsg::Eof | ChannelMsg::Close => is_complete = true,
            ChannelMsg::Failure => bail!("the VM's SSH server refused to start the command or its terminal"),
            _ => {}
        }
    }
    match output.finish().await {
        Ok(()) if is_complete => Ok(code.map_or(Exit::ConnectionLost, Exit::Code)),
        Ok(()) => Ok(Exit::ConnectionLost),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(Exit::Code(signal_exit_code(&Sig::PIPE))),
        Err(error) => Err(error).context("cannot write to standard output"),
    }
}

/// Uses the signal numbers of Linux, which the VM runs, on every client.
fn signal_exit_code(name: &Sig) -> u8 {
    let number = match name {
        Sig::ABRT => 6,
        Sig::ALRM => 14,
        Sig::FPE => 8,
        Sig::HUP => 1,
        Sig::ILL => 4,
        Sig::INT => 2,
        Sig::KILL => 9,
        Sig::PIPE => 13,
        Sig::QUIT => 3,
        Sig::SEGV => 11,
        Sig::TERM => 15,
        Sig::USR1 => 10,
        Sig::Custom(name) if name == "USR2" => 12,
        // OpenSSH does not name the other signals.
        Sig::Custom(_) => return u8::MAX,
    };
    SIGNAL_EXIT_BASE + number
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_restores_quoted_words() {
        let words = ["printf", "[%s]", "", "a b", "it's", "$HOME", "*", "~", "a\nb", "--x=y", "#"].map(String::from);
        let output = std::process::Command::new("sh").arg("-c").arg(join_quoted(&words)).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "[][a b][it's][$HOME][*][~][a\nb][--x=y][#]");
    }
}
