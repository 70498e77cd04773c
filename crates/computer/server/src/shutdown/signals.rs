//! The signals that stop the control plane.

use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The way in which a signal asks the server to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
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

pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hand_over: Signal,
}

impl Signals {
    pub(super) fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hand_over: signal(SignalKind::from_raw(socket_handover::successor::SIGNAL.as_raw()))?,
        })
    }

    pub(super) async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.interrupt.recv() => Request::Interrupt,
            _ = self.terminate.recv() => Request::Drain,
            _ = self.hand_over.recv() => Request::HandOver,
        }
    }
}
