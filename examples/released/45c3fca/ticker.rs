//! A worker: nobody connects to it, and once a second it writes the time into its state, if it may.
//!
//! `ticker <directory> --alone` runs it without Idunn.

use idunn_runtime::{Health, Service, Termination, unix_millis};
use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("ticker: {error}");
    ExitCode::FAILURE
}

fn run() -> Result<(), Box<dyn Error>> {
    let termination = Termination::catch()?;
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (directory, service) = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [directory] => (directory, Service::from_environment()?),
        [directory, "--alone"] => (directory, Service::alone()),
        _ => return Err("usage: ticker <directory> [--alone]".into()),
    };
    service.attend()?;
    let path = Path::new(directory).join("ticks");
    let ticking = Arc::new(Mutex::new(()));
    let ticks = ticking.clone();
    std::thread::spawn(move || {
        let mut lease = None;
        loop {
            let whole = ticks.lock().unwrap_or_else(PoisonError::into_inner);
            match tick(&service, &path) {
                Ok(true) => service.report(Health::Active, "ticks"),
                Ok(false) => service.report(Health::Warming, "waits for the write lease"),
                Err(error) => service.report(Health::Failed, &format!("the time cannot be written: {error}")),
            }
            drop(whole);
            lease = service.lease().changed(lease, Duration::from_secs(1));
        }
    });
    termination.wait();
    // Held until this process has ended, so that no line is left half written.
    let _whole = ticking.lock();
    Ok(())
}

/// Writes one line, and says whether it might.
fn tick(service: &Service, path: &Path) -> std::io::Result<bool> {
    let Ok(_guard) = service.lease().write() else { return Ok(false) };
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(format!("{} {}\n", unix_millis(), std::process::id()).as_bytes())?;
    file.sync_data()?;
    Ok(true)
}
