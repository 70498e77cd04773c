//! A line on the terminal that shows what a long operation is doing, and for how long it has run.

use crate::platform;
use parking_lot::Mutex;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// An operation that is faster than this shows nothing.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const ERASE_LINE: &str = "\r\x1b[K";
/// A line that wraps cannot be erased, so the terminal is told to cut it off.
const DISABLE_WRAP: &str = "\x1b[?7l";
const ENABLE_WRAP: &str = "\x1b[?7h";

/// Redraws the line on standard error until it is dropped, and then erases it. Does nothing without a terminal.
pub struct StatusLine {
    text: Arc<Mutex<String>>,
    transferred_bytes: Arc<AtomicU64>,
    /// The drawing thread, which exits when the sender is dropped. It is a thread because some operations block.
    drawer: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl StatusLine {
    pub fn start(text: impl Into<String>) -> Self {
        let text = Arc::new(Mutex::new(text.into()));
        let transferred_bytes = Arc::<AtomicU64>::default();
        let drawer = if platform::stderr_supports_ansi() {
            let (sender, stopped) = mpsc::channel();
            let text = text.clone();
            let transferred_bytes = transferred_bytes.clone();
            Some((sender, std::thread::spawn(move || draw_until(&stopped, &text, &transferred_bytes))))
        } else {
            None
        };
        Self { text, transferred_bytes, drawer }
    }

    /// Whether standard error is a terminal.
    pub(super) fn is_visible(&self) -> bool {
        self.drawer.is_some()
    }

    /// Replaces the text. The elapsed time continues.
    pub(super) fn set(&self, text: &str) {
        text.clone_into(&mut self.text.lock());
    }

    /// Returns a function that adds to the amount of data that the line shows.
    pub(crate) fn byte_counter(&self) -> impl Fn(usize) + Send + Sync + use<> {
        let total = self.transferred_bytes.clone();
        move |bytes| {
            total.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
}

impl Drop for StatusLine {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.drawer.take() {
            drop(sender);
            // The line must be erased before the command prints its result.
            let _ = thread.join();
        }
    }
}

fn draw_until(stopped: &mpsc::Receiver<()>, text: &Mutex<String>, transferred_bytes: &AtomicU64) {
    // A closed terminal must not fail the operation.
    let write = |output: &str| drop(std::io::stderr().write_all(output.as_bytes()));
    let started = Instant::now();
    let mut has_drawn = false;
    while stopped.recv_timeout(REFRESH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let text = text.lock().clone();
        if !text.is_empty() {
            let line = render(&text, transferred_bytes.load(Ordering::Relaxed), started.elapsed());
            write(&format!("{ERASE_LINE}{DISABLE_WRAP}{line}{ENABLE_WRAP}"));
            has_drawn = true;
        }
    }
    if has_drawn {
        write(ERASE_LINE);
    }
}

pub(super) fn render(text: &str, transferred_bytes: u64, elapsed: Duration) -> String {
    let text = text.replace(char::is_control, " ");
    let seconds = elapsed.as_secs();
    match transferred_bytes >> 20 {
        0 => format!("[{seconds}s] {text}"),
        mebibytes => format!("[{seconds}s] {text}: {mebibytes} MiB"),
    }
}
