//! A service with state: numbered lines in a journal, which one process at a time may write.
//!
//! `POST /entries` appends the line in the body and answers its number when it is on the disk; `GET /entries` says how
//! many there are; `GET /entries/<number>` reads one. Without the write lease it still reads, and answers writes with
//! 503 and `Retry-After`.
//!
//! `ledger <directory> --alone 127.0.0.1:8080` runs it without Idunn.

#[path = "../http/mod.rs"]
mod http;
mod journal;

use http::{Request, Response, Server};
use idunn_runtime::{CONTENT_TYPE, Health, PATH, Service, Termination};
use journal::Journal;
use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("ledger: {}", with_causes(&*error));
    ExitCode::FAILURE
}

fn with_causes(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

fn run() -> Result<(), Box<dyn Error>> {
    let termination = Termination::catch()?;
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (directory, service, address) = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [directory] => {
            let service = Service::from_environment()?;
            let address = service.address().ok_or("Idunn gave no address: the recipe must have `route_required`")?;
            (directory, service, address)
        }
        [directory, "--alone", address] => (directory, Service::alone(), address.parse()?),
        _ => return Err("usage: ledger <directory> [--alone <IP>:<port>]".into()),
    };
    let journal = Arc::new(Journal::new(Path::new(directory).join("journal")));
    let (answering, entries) = (service.clone(), journal.clone());
    let server = Server::start(TcpListener::bind(address)?, move |request| answer(&answering, &entries, request))?;
    println!("ledger listens on {}", server.address());
    std::thread::spawn(move || tell_health(&service, &journal));
    termination.wait();
    server.end(Duration::from_secs(10));
    Ok(())
}

/// Reports what the service can do, which depends on whether it may write.
fn tell_health(service: &Service, journal: &Journal) {
    let mut lease = service.lease().current();
    let mut wrote = false;
    loop {
        match (lease, journal.count()) {
            (_, Err(error)) => service.report(Health::Failed, &format!("the journal cannot be read: {error}")),
            (Some(_), Ok(count)) => service.report(Health::Active, &format!("{count} entries")),
            (None, Ok(_)) if wrote => service.report(Health::Degraded, "reads only: the write lease is gone"),
            (None, Ok(_)) => service.report(Health::Warming, "waits for the write lease"),
        }
        wrote |= lease.is_some();
        lease = service.lease().changed(lease, Duration::from_secs(10));
    }
}

fn answer(service: &Service, journal: &Journal, request: &Request) -> Response {
    let failed = |error| Response::text("500 Internal Server Error", format!("the journal failed: {error}\n"));
    match (request.method.as_str(), request.path.as_str()) {
        ("POST", "/entries") => append(service, journal, &request.body),
        ("GET", "/entries") => {
            journal.count().map_or_else(failed, |count| Response::text("200 OK", format!("{count}\n")))
        }
        ("GET", path) if path.starts_with("/entries/") => {
            let number = path["/entries/".len()..].parse().unwrap_or(0);
            match journal.read(number) {
                Ok(Some(entry)) => Response::text("200 OK", entry),
                Ok(None) => Response::text("404 Not Found", "there is no such entry\n"),
                Err(error) => failed(error),
            }
        }
        ("POST", PATH) => match service.answer(&request.body) {
            Ok(body) => Response { status: "200 OK", content_type: CONTENT_TYPE, retry_after_seconds: None, body },
            Err(why) => Response::text("400 Bad Request", format!("{why}\n")),
        },
        _ => Response::text("404 Not Found", "there is /entries and /entries/<number>\n"),
    }
}

fn append(service: &Service, journal: &Journal, body: &[u8]) -> Response {
    let Some(line) = std::str::from_utf8(body).ok().map(str::trim_end).filter(|line| !line.contains('\n')) else {
        return Response::text("400 Bad Request", "an entry is one line of UTF-8\n");
    };
    let guard = match service.lease().write() {
        Ok(guard) => guard,
        Err(why) => {
            let refusal = Response::text("503 Service Unavailable", format!("{why}\n"));
            return Response { retry_after_seconds: Some(1), ..refusal };
        }
    };
    match journal.append(&guard, line) {
        Ok(number) => Response::text("201 Created", format!("{number}\n")),
        Err(error) => Response::text("500 Internal Server Error", format!("the entry was not written: {error}\n")),
    }
}
