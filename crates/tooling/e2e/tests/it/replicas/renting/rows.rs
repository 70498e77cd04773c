//! A client of the test's application, which stores rows on a volume and is reached through an Ingress.
//!
//! `/cgi-bin/add?NUMBER` responds with `stored` once the row is durable, and `/cgi-bin/list` with all numbers.

use anyhow::{Context, Result, ensure};
use e2e::ingress::Site;
use e2e::{WAIT_TIMEOUT, until};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longer than a request waits for a failover. A request that has reached a frozen replica takes this long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Rows {
    site: Site,
    next_number: AtomicU64,
    acknowledged: Mutex<BTreeSet<u64>>,
}

impl Rows {
    /// Adds rows in the background, until the result is dropped.
    pub(super) fn start(site: Site) -> Arc<Self> {
        let rows = Arc::new(Self { site, next_number: AtomicU64::new(0), acknowledged: Mutex::default() });
        let weak = Arc::downgrade(&rows);
        std::thread::spawn(move || {
            while weak.upgrade().map(|rows| rows.add()).is_some() {
                std::thread::sleep(PAUSE);
            }
        });
        rows
    }

    fn get(&self, path: &str) -> Result<String> {
        let (mut socket, mut response) = (self.site.send(path)?, String::new());
        socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
        socket.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("the response is incomplete")?;
        ensure!(head.split(' ').nth(1) == Some("200"), "{response}");
        Ok(body.to_owned())
    }

    fn add(&self) -> Result<()> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let body = self.get(&format!("/cgi-bin/add?{number}"))?;
        ensure!(body.trim() == "stored", "{body}");
        self.acknowledged.lock().insert(number);
        Ok(())
    }

    /// Waits until a row that is sent after this call has been acknowledged.
    pub(super) fn wait_for_new_row(&self, timeout: Duration) -> Result<()> {
        let mut result = Ok(());
        let waited = until("an acknowledged row", timeout, || {
            result = self.add();
            Ok(result.is_ok())
        });
        waited.with_context(|| format!("the last attempt returned {result:?}"))
    }

    /// Checks that the application has every acknowledged row.
    pub(super) fn verify(&self) -> Result<()> {
        let (acknowledged, mut listing) = (self.acknowledged.lock().clone(), String::new());
        until("the list of rows", WAIT_TIMEOUT, || {
            listing = self.get("/cgi-bin/list").unwrap_or_default();
            Ok(listing.trim_end().ends_with("end"))
        })?;
        let stored: BTreeSet<u64> = listing.lines().filter_map(|line| line.parse().ok()).collect();
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        ensure!(lost.is_empty(), "acknowledged rows were lost: {lost:?}");
        println!("{} acknowledged rows, {} stored", acknowledged.len(), stored.len());
        Ok(())
    }
}
