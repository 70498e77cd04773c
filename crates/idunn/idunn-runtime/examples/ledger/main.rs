//! A stateful service: a journal of numbered lines with a single writer.
//!
//! `POST /entries` durably appends the line in the body and returns its number. `GET /entries` returns the count, and
//! `GET /entries/<number>` returns one entry. Without the write lease, reads still work and writes get a 503 response
//! with `Retry-After`.
//!
//! `ledger <directory> --alone 127.0.0.1:8080` runs it without Idunn.
//!
//! Idunn is the deployment daemon. It builds the service from a *recipe* file, and grants the *write lease* to one
//! process at a time, so that an old and a new release never write together. It posts health probes to `PROBE_PATH`,
//! which `Service::answer` handles.

#[path = "../http/mod.rs"]
mod http;
mod journal;

use http::{Request, Response, Server};
use idunn_runtime::{CONTENT_TYPE, Health, PROBE_PATH, Service, Termination};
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
        [directory, "--alone", address] => (directory, Service::standalone(), address.parse()?),
        _ => return Err("usage: ledger <directory> [--alone <IP>:<port>]".into()),
    };
    let journal = Arc::new(Journal::new(Path::new(directory).join("journal")));
    let (handler_service, handler_journal) = (service.clone(), journal.clone());
    let server =
        Server::start(TcpListener::bind(address)?, move |request| handle(&handler_service, &handler_journal, request))?;
    println!("ledger listens on {}", server.address());
    std::thread::spawn(move || report_health(&service, &journal));
    termination.wait();
    server.shutdown(Duration::from_secs(10));
    Ok(())
}

/// Keeps the reported health up to date with the write lease and the journal.
fn report_health(service: &Service, journal: &Journal) {
    let mut lease = service.lease().current();
    let mut had_lease = false;
    loop {
        match (lease, journal.count()) {
            (_, Err(error)) => service.report(Health::Failed, &format!("the journal cannot be read: {error}")),
            (Some(_), Ok(count)) => service.report(Health::Active, &format!("{count} entries")),
            (None, Ok(_)) if had_lease => service.report(Health::Degraded, "reads only: the write lease is gone"),
            (None, Ok(_)) => service.report(Health::Warming, "waits for the write lease"),
        }
        had_lease |= lease.is_some();
        lease = service.lease().changed(lease, Duration::from_secs(10));
    }
}

fn handle(service: &Service, journal: &Journal, request: &Request) -> Response {
    let internal_error = |error| Response::text("500 Internal Server Error", format!("the journal failed: {error}\n"));
    match (request.method.as_str(), request.path.as_str()) {
        ("POST", "/entries") => append(service, journal, &request.body),
        ("GET", "/entries") => {
            journal.count().map_or_else(internal_error, |count| Response::text("200 OK", format!("{count}\n")))
        }
        ("GET", path) if path.starts_with("/entries/") => {
            let number = path["/entries/".len()..].parse().unwrap_or(0);
            match journal.read(number) {
                Ok(Some(entry)) => Response::text("200 OK", entry),
                Ok(None) => Response::text("404 Not Found", "there is no such entry\n"),
                Err(error) => internal_error(error),
            }
        }
        ("POST", PROBE_PATH) => match service.answer(&request.body) {
            Ok(body) => Response { status: "200 OK", content_type: CONTENT_TYPE, retry_after_seconds: None, body },
            Err(error) => Response::text("400 Bad Request", format!("{error}\n")),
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
        Err(error) => {
            let unavailable = Response::text("503 Service Unavailable", format!("{error}\n"));
            return Response { retry_after_seconds: Some(1), ..unavailable };
        }
    };
    match journal.append(&guard, line) {
        Ok(number) => Response::text("201 Created", format!("{number}\n")),
        Err(error) => Response::text("500 Internal Server Error", format!("the entry was not written: {error}\n")),
    }
}
