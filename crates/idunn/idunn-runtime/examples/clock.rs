//! A stateless UDP service that replies to every datagram with the time. `clock --alone 127.0.0.1:8080` runs it without
//! Idunn.
//!
//! Idunn is the deployment daemon. It builds the service from a *recipe* file, assigns the listening address, and sends
//! its health probes to the same socket.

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
        ["--alone", address] => (Service::standalone(), address.parse()?),
        _ => return Err("usage: clock [--alone <IP>:<port>]".into()),
    };
    let socket = UdpSocket::bind(address)?;
    service.report(Health::Active, "");
    std::thread::spawn(move || {
        let mut datagram = vec![0; 1 << 16];
        loop {
            // Ignore I/O errors: UDP clients must tolerate loss anyway.
            let Ok((length, client)) = socket.recv_from(&mut datagram) else { continue };
            let probe_response = service.answer_datagram(&datagram[..length]);
            let _ =
                socket.send_to(&probe_response.unwrap_or_else(|| format!("{}\n", unix_millis()).into_bytes()), client);
        }
    });
    termination.wait();
    Ok(())
}
