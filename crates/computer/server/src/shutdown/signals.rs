//! The requests that stop the control plane, and the signals that make them.

use std::io;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Only the first two requests have an effect, apart from repeated handovers.
const MAX_QUEUED_REQUESTS: usize = 8;

/// The way in which a signal asks the server to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Interrupt,
    Drain,
    HandOver,
}

impl Request {
    pub(super) fn signal_name(self) -> &'static str {
        match self {
            Self::Interrupt => "SIGINT",
            Self::Drain => "SIGTERM",
            Self::HandOver => "SIGUSR2",
        }
    }
}

/// Asks a server to stop. Dropping it is a [`Request::Interrupt`].
#[derive(Debug)]
pub(crate) struct Requests(mpsc::Sender<Request>);

impl Requests {
    pub(super) fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REQUESTS);
        (Self(sender), receiver)
    }

    pub(crate) fn send(&self, request: Request) {
        // This fails only if the server is stopping already.
        let _ = self.0.try_send(request);
    }
}

/// Installs the signal handlers, which stay for the life of the process.
pub(crate) fn forward_signals(requests: Requests) -> io::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hand_over = signal(SignalKind::from_raw(socket_handover::successor::SIGNAL.as_raw()))?;
    runtime::spawn(async move {
        while !requests.0.is_closed() {
            requests.send(tokio::select! {
                _ = interrupt.recv() => Request::Interrupt,
                _ = terminate.recv() => Request::Drain,
                _ = hand_over.recv() => Request::HandOver,
            });
        }
    });
    Ok(())
}
