//! A service over UDP, without state: it answers every datagram with the time.
//!
//! `clock --alone 127.0.0.1:8080` runs it without Idunn.

use idunn_runtime::{Health, Service, Termination, unix_millis};
use std::error::Error;
use std::net::UdpSocket;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("clock: {error}");
    ExitCode::FAILURE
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
        _ => return Err("usage: clock [--alone <IP>:<port>]".into()),
    };
    let socket = UdpSocket::bind(address)?;
    service.report(Health::Active, "");
    std::thread::spawn(move || {
        let mut datagram = vec![0; 1 << 16];
        loop {
            // What cannot be taken or answered is lost, as datagrams may be.
            let Ok((count, client)) = socket.recv_from(&mut datagram) else { continue };
            let question = service.answer_datagram(&datagram[..count]);
            let _ = socket.send_to(&question.unwrap_or_else(|| format!("{}\n", unix_millis()).into_bytes()), client);
        }
    });
    termination.wait();
    Ok(())
}
