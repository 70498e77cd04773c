//! A service without state, which Idunn can replace at any time: `GET /` greets.
//!
//! `greeter --alone 127.0.0.1:8080` runs it without Idunn.

mod http;

use http::{Request, Response, Server};
use idunn_runtime::{CONTENT_TYPE, Health, PATH, Service, Termination};
use std::error::Error;
use std::net::TcpListener;
use std::process::ExitCode;
use std::time::Duration;

/// The commit it was built from, if the recipe stamps it.
const COMMIT: &str = match option_env!("GREETER_COMMIT") {
    Some(commit) => commit,
    None => "an unknown commit",
};

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("greeter: {}", with_causes(&*error));
    ExitCode::FAILURE
}

fn with_causes(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {}", with_causes(cause)))
}

fn run() -> Result<(), Box<dyn Error>> {
    let termination = Termination::catch()?;
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let (service, address) = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => {
            let service = Service::from_environment()?;
            let address = service.address().ok_or("Idunn gave no address: the recipe must have `route_required`")?;
            (service, address)
        }
        ["--alone", address] => (Service::alone(), address.parse()?),
        _ => return Err("usage: greeter [--alone <IP>:<port>]".into()),
    };
    let answering = service.clone();
    let server = Server::start(TcpListener::bind(address)?, move |request| answer(&answering, request))?;
    service.report(Health::Active, "");
    println!("greeter listens on {}", server.address());
    termination.wait();
    server.end(Duration::from_secs(10));
    Ok(())
}

fn answer(service: &Service, request: &Request) -> Response {
    match (request.method.as_str(), request.path.as_str()) {
        ("GET", "/") => Response::text("200 OK", format!("Hello from {COMMIT}\n")),
        ("POST", PATH) => match service.answer(&request.body) {
            Ok(body) => Response { status: "200 OK", content_type: CONTENT_TYPE, retry_after_seconds: None, body },
            Err(why) => Response::text("400 Bad Request", format!("{why}\n")),
        },
        _ => Response::text("404 Not Found", "there is only GET /\n"),
    }
}
