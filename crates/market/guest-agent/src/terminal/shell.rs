//! Connects a shell to the browser, over any transport that delivers messages in order.
//!
//! The first byte of a message is its type, and numbers are big-endian. The console's `terminal/protocol.ts` is the
//! other end.
//!
//! | Type | Sender | Content |
//! | --- | --- | --- |
//! | `DATA` | Both | Up to 4 KiB of input or output |
//! | `ACK` | Both | None. The receiver has consumed one `DATA` message |
//! | `RESIZE` | Browser | Columns and rows, 16 bits each. It is the first message, and starts the shell |
//! | `EXIT` | Guest | The exit status in one byte. It is 128 plus the signal if the shell was killed |
//! | `ERROR` | Guest | The reason that the session has failed |

use super::pty::{Login, Pty, Size};
use std::collections::VecDeque;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;
use tokio::sync::mpsc;

pub(super) const DATA: u8 = 0;
pub(super) const ACK: u8 = 1;
pub(super) const RESIZE: u8 = 2;
pub(super) const EXIT: u8 = 3;
pub(super) const ERROR: u8 = 4;

const MAX_DATA_BYTES: usize = 4096;
/// The number of `DATA` messages that each side may send without an `ACK`.
pub(super) const WINDOW: usize = 16;
/// Limits the output that is read after the shell has exited, because a background process can write forever.
const MAX_BYTES_AFTER_EXIT: usize = 128 << 10;
/// How long the transport stays open to deliver the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// One end of a connection between a shell and a transport.
pub(super) struct Channel {
    pub sender: mpsc::Sender<Vec<u8>>,
    pub receiver: mpsc::Receiver<Vec<u8>>,
}

impl Channel {
    pub(super) fn pair() -> (Self, Self) {
        // There is room for a window each of DATA and ACK messages, and for a burst of RESIZE messages.
        let [(first_sender, first), (second_sender, second)] = [(); 2].map(|()| mpsc::channel(8 * WINDOW));
        (Self { sender: first_sender, receiver: second }, Self { sender: second_sender, receiver: first })
    }

    async fn send(&self, kind: u8, content: &[u8]) -> io::Result<()> {
        self.sender.send([&[kind], content].concat()).await.map_err(|_| disconnected())
    }
}

/// Runs a shell until it exits or the browser disconnects. `first` is the browser's first message.
pub(super) async fn serve(login: &Login, first: &[u8], mut channel: Channel) {
    let sent = match run(login, first, &mut channel).await {
        Ok(status) => channel.send(EXIT, &[status]).await,
        Err(error) => channel.send(ERROR, error.to_string().as_bytes()).await,
    };
    if sent.is_ok() {
        let closed = async { while channel.receiver.recv().await.is_some() {} };
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

async fn run(login: &Login, first: &[u8], channel: &mut Channel) -> io::Result<u8> {
    let size = parse_resize(first).ok_or_else(|| io::Error::other("the first message must set the terminal's size"))?;
    let (pty, mut child) = Pty::spawn(login, size)
        .map_err(|error| io::Error::other(format!("cannot start {} with setsid: {error}", login.shell.display())))?;
    let mut input = VecDeque::<Vec<u8>>::new();
    let mut output = [0; MAX_DATA_BYTES];
    let mut credit = WINDOW;
    let mut is_open = true;
    let mut status = None;
    let mut bytes_after_exit = 0;
    loop {
        if let Some(status) = status
            && credit > 0
        {
            match pty.try_read(&mut output) {
                Ok(length @ 1..) if bytes_after_exit < MAX_BYTES_AFTER_EXIT => {
                    credit -= 1;
                    bytes_after_exit += length;
                    channel.send(DATA, &output[..length]).await?;
                    continue;
                }
                _ => return Ok(status),
            }
        }
        let pending = input.front().map_or(&[][..], Vec::as_slice);
        tokio::select! {
            message = channel.receiver.recv() => match message.ok_or_else(disconnected)?.as_slice() {
                [DATA, data @ ..] if (1..=MAX_DATA_BYTES).contains(&data.len()) && input.len() < WINDOW => {
                    input.push_back(data.to_vec());
                }
                [ACK] if credit < WINDOW => credit += 1,
                message => pty.resize(parse_resize(message).ok_or_else(|| {
                    io::Error::other("the browser sent an invalid message or exceeded its window")
                })?)?,
            },
            read = pty.read(&mut output), if is_open && credit > 0 => match read {
                Ok(length @ 1..) => {
                    credit -= 1;
                    channel.send(DATA, &output[..length]).await?;
                }
                _ => is_open = false,
            },
            written = pty.write(pending), if is_open && !pending.is_empty() => {
                // Input that the terminal rejects is discarded.
                let length = written.unwrap_or(input[0].len());
                input[0].drain(..length);
                if input[0].is_empty() {
                    input.pop_front();
                    channel.send(ACK, &[]).await?;
                }
            }
            exit = child.wait(), if status.is_none() => {
                let exit = exit?;
                status = Some(exit.code().or(exit.signal().map(|signal| 128 + signal)).unwrap_or(255) as u8);
            }
        }
    }
}

fn parse_resize(message: &[u8]) -> Option<Size> {
    let &[RESIZE, a, b, c, d] = message else { return None };
    Some(Size { columns: u16::from_be_bytes([a, b]), rows: u16::from_be_bytes([c, d]) })
}

fn disconnected() -> io::Error {
    io::Error::other("the browser has disconnected")
}
