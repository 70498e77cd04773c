//! Clients that send requests continuously while a server is replaced.

use crate::{WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The pause between requests. It is much shorter than the time for which a restart would close a port.
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
struct Statistics {
    successes: usize,
    errors: Vec<String>,
    slowest: Duration,
}

/// A set of clients, each of which sends one request after another. Dropping it stops them.
#[derive(Debug, Default)]
pub struct Load {
    clients: Vec<(String, Arc<Mutex<Statistics>>)>,
}

impl Load {
    /// Starts a client that calls `request` repeatedly.
    pub fn add(&mut self, name: impl Into<String>, request: impl FnMut() -> Result<()> + Send + 'static) {
        self.add_with_interval(name, REQUEST_INTERVAL, request);
    }

    /// Like [`Self::add`], with another pause between the requests.
    pub fn add_with_interval(
        &mut self,
        name: impl Into<String>,
        interval: Duration,
        request: impl FnMut() -> Result<()> + Send + 'static,
    ) {
        let statistics = Arc::default();
        let weak = Arc::downgrade(&statistics);
        std::thread::spawn(move || repeat(&weak, interval, request));
        self.clients.push((name.into(), statistics));
    }

    /// The duration of the slowest successful request so far.
    pub fn slowest(&self) -> Duration {
        self.clients.iter().map(|(_, statistics)| statistics.lock().slowest).max().unwrap_or_default()
    }

    /// Waits until each client has had another success, and checks that no connection has been refused so far. Other
    /// errors are allowed, because a crash closes the connections that the server has accepted.
    pub fn check(&self) -> Result<()> {
        for (name, statistics) in &self.clients {
            let before = statistics.lock().successes;
            let recovered = until("a success", WAIT_TIMEOUT, || Ok(statistics.lock().successes > before));
            let errors = &statistics.lock().errors;
            ensure!(recovered.is_ok(), "the requests to {name} keep failing: {:?}", errors.last());
            let refusal = errors.iter().find(|error| error.contains("Connection refused"));
            ensure!(refusal.is_none(), "{name} refused a connection: {refusal:?}");
        }
        Ok(())
    }

    /// Like [`Self::check`], but allows no error at all.
    pub fn expect_no_errors(&self) -> Result<()> {
        self.check()?;
        for (name, statistics) in &self.clients {
            let errors = &statistics.lock().errors;
            ensure!(errors.is_empty(), "{} requests to {name} failed: {errors:?}", errors.len());
        }
        Ok(())
    }

    /// Like [`Self::check`], and then stops the clients and prints their statistics.
    pub fn finish(self) -> Result<()> {
        self.check()?;
        for (name, statistics) in &self.clients {
            let Statistics { successes, errors, slowest } = &*statistics.lock();
            println!(
                "{name}: {successes} succeeded, the slowest in {slowest:.1?}; {} failed: {errors:?}",
                errors.len()
            );
        }
        Ok(())
    }
}

fn repeat(statistics: &Weak<Mutex<Statistics>>, interval: Duration, mut request: impl FnMut() -> Result<()>) {
    loop {
        let started = Instant::now();
        let result = request();
        let Some(shared) = statistics.upgrade() else { return };
        let mut statistics = shared.lock();
        match result {
            Ok(()) => {
                statistics.successes += 1;
                statistics.slowest = statistics.slowest.max(started.elapsed());
            }
            Err(error) => statistics.errors.push(format!("{error:#}")),
        }
        drop(statistics);
        std::thread::sleep(interval);
    }
}
