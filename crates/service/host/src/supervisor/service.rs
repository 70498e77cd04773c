//! The supervisor's state machine for its server process, and the sockets that it holds for that process.

use super::launcher;
use crate::manager::{MAX_STORED_SOCKETS, Phase, RESTART_DELAY, STOP_TIMEOUT, ServiceSpec, Status};
use os_linux::process::Ended;
use rustix::process::{Pid, Signal, WaitOptions};
use socket_handover::message::Message;
use socket_handover::successor;
use std::collections::BTreeMap;
use std::io::{PipeWriter, Write};
use std::os::fd::OwnedFd;
use std::time::Instant;

/// A PID in a state belongs to a child that has not been reaped, so it cannot have been reused.
#[derive(Clone, Copy)]
enum State {
    /// No process runs. The next one starts at this time.
    Waiting(Instant),
    Running {
        pid: Pid,
        is_ready: bool,
    },
    /// The process has received SIGTERM or a request to hand over. It gets SIGKILL at `kill_at`.
    Terminating {
        pid: Pid,
        kill_at: Option<Instant>,
    },
}

pub(super) struct Service {
    spec: ServiceSpec,
    notify_address: String,
    log: PipeWriter,
    state: State,
    /// Whether the supervisor is shutting down.
    is_stopping: bool,
    /// Set when the server has exited unexpectedly, until the next start or restart.
    failure: Option<String>,
    sockets: BTreeMap<String, OwnedFd>,
}

impl Service {
    pub(super) fn new(spec: ServiceSpec, notify_address: String, log: PipeWriter) -> Self {
        let state = State::Waiting(Instant::now());
        Self { spec, notify_address, log, state, is_stopping: false, failure: None, sockets: BTreeMap::new() }
    }

    pub(super) fn status(&self) -> Status {
        let phase = match self.state {
            State::Running { is_ready: true, .. } => Phase::Running,
            _ if self.failure.is_some() => Phase::Failed,
            _ => Phase::Starting,
        };
        Status { phase, pid: self.pid(), last_exit: self.failure.clone(), supervisor_pid: Some(std::process::id()) }
    }

    fn pid(&self) -> Option<u32> {
        match self.state {
            State::Waiting(_) => None,
            State::Running { pid, .. } | State::Terminating { pid, .. } => Some(pid.as_raw_pid().cast_unsigned()),
        }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.is_stopping && self.pid().is_none()
    }

    pub(super) fn stop(&mut self) {
        self.is_stopping = true;
        self.terminate(Signal::TERM);
    }

    pub(super) fn restart(&mut self, spec: ServiceSpec) {
        self.spec = spec;
        self.failure = None;
        let is_ready = matches!(self.state, State::Running { is_ready: true, .. });
        let can_hand_over = is_ready && self.pid().is_some_and(successor::is_supported_by);
        self.terminate(if can_hand_over { successor::SIGNAL } else { Signal::TERM });
    }

    fn terminate(&mut self, signal: Signal) {
        match self.state {
            State::Waiting(_) => self.state = State::Waiting(Instant::now()),
            State::Running { pid, .. } => {
                let _ = rustix::process::kill_process(pid, signal);
                self.state = State::Terminating { pid, kill_at: Some(Instant::now() + STOP_TIMEOUT) };
            }
            State::Terminating { .. } => {}
        }
    }

    /// The time at which to call [`Self::handle_deadline`].
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::Waiting(start_at) => Some(start_at),
            State::Running { .. } => None,
            State::Terminating { kill_at, .. } => kill_at,
        }
    }

    pub(super) fn handle_deadline(&mut self) {
        match self.state {
            State::Waiting(_) => self.start(),
            State::Running { .. } => {}
            State::Terminating { pid, .. } => {
                self.log("the server did not stop in time; sending SIGKILL");
                let _ = rustix::process::kill_process(pid, Signal::KILL);
                self.state = State::Terminating { pid, kill_at: None };
            }
        }
    }

    fn start(&mut self) {
        self.failure = None;
        self.log(&format!("starting the server with {} stored sockets", self.sockets.len()));
        match launcher::spawn(&self.spec, Some(&self.notify_address), &self.sockets, &self.log) {
            Ok(child) => self.state = State::Running { pid: Pid::from_child(&child), is_ready: false },
            Err(error) => self.fail(format!("could not be started: {error}")),
        }
    }

    fn fail(&mut self, reason: String) {
        self.log(&format!("the server {reason}"));
        self.failure = Some(reason);
        self.state = State::Waiting(Instant::now() + RESTART_DELAY);
    }

    /// Reaps the server, the servers that have handed over, and the orphaned VMs of earlier servers.
    pub(super) fn reap_children(&mut self) {
        while let Ok(Some((child, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            match self.state {
                State::Running { pid, .. } if pid == child => {
                    let signal = || Ended::Signalled(status.terminating_signal().unwrap_or_default());
                    self.fail(status.exit_status().map_or_else(signal, Ended::Exited).to_string());
                }
                State::Terminating { pid, .. } if pid == child => self.state = State::Waiting(Instant::now()),
                _ => {}
            }
        }
    }

    /// Any local process can send a notification, so those of other processes than the server are ignored.
    pub(super) fn handle_notification(&mut self, message: Message) {
        if message.sender.is_none() || message.sender != self.pid() {
            return;
        }
        let is_set = |name| message.field(name) == Some("1");
        if let (true, State::Running { is_ready, .. }) = (is_set("READY"), &mut self.state) {
            *is_ready = true;
        }
        if is_set(successor::RELEASED_FIELD) {
            self.log("the server has handed over, and is finishing its streams");
            self.state = State::Waiting(Instant::now());
        }
        let Some(name) = message.field("FDNAME").filter(|name| !name.is_empty() && !name.contains(':')) else { return };
        let (name, stores, removes) = (name.to_owned(), is_set("FDSTORE"), is_set("FDSTOREREMOVE"));
        if removes {
            self.sockets.remove(&name);
        } else if let (true, Some(socket)) = (stores, message.descriptor) {
            if self.sockets.len() < MAX_STORED_SOCKETS {
                self.sockets.insert(name, socket);
            } else {
                self.log(&format!("{name} will close at the next restart: {MAX_STORED_SOCKETS} sockets are stored"));
            }
        }
    }

    fn log(&self, message: &str) {
        let _ = (&self.log).write_all(format!("supervisor: {message}\n").as_bytes());
    }
}
