//! Tests links and nftables rules against the kernel, in a private network namespace. Skipped if the process cannot
//! create one or the kernel lacks a feature.

use super::link::{self, Links};
use super::nft::{self, Forward, Protocol, Ranges};
use super::pods::PodNetworks;
use os_linux::namespace::{Namespace, within_new};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `test` on a thread in a new network namespace.
fn isolated(test: impl FnOnce() + Send) {
    let tested = within_new(Namespace::Network, || {
        Links::open()?.up("lo")?;
        // Distinguish a failed test from a failure to create the namespace.
        Ok(std::panic::catch_unwind(std::panic::AssertUnwindSafe(test)))
    });
    match tested {
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Ok(Ok(())) => {}
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied, "{error}"),
    }
}

#[test]
fn a_pod_reaches_a_service() {
    isolated(|| {
        let dir = tempfile::tempdir().unwrap();
        let range = "10.244.9.0/24".parse().unwrap();
        let networks = PodNetworks::new(range, dir.path().join("netns"));
        let pod = match networks.add("uid") {
            Ok(pod) => pod,
            Err(error) if error.raw_os_error() == Some(95) => return,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(pod.address, Ipv4Addr::new(10, 244, 9, 2));
        // The bridge has a fixed MAC address, which does not change when a Pod is removed.
        if let Ok(shown) = Command::new("ip").args(["-o", "link", "show", "pods0"]).output() {
            let shown = String::from_utf8_lossy(&shown.stdout);
            assert!(shown.contains("link/ether 02:00:00:00:00:01"), "{shown}");
        }
        let listener = TcpListener::bind(("10.244.9.1", 0)).unwrap();
        let SocketAddr::V4(endpoint) = listener.local_addr().unwrap() else { panic!() };
        let address = Ipv4Addr::new(10, 96, 0, 7);
        let forward = Forward { protocol: Protocol::Tcp, address, port: 80, endpoints: vec![endpoint, endpoint] };
        let ranges = Ranges { pods: range, services: "10.96.0.0/16".parse().unwrap() };
        let rules = nft::apply(ranges, &[endpoint], std::slice::from_ref(&forward));
        if rules.as_ref().is_err_and(|error| matches!(error.raw_os_error(), Some(93 | 95))) {
            networks.remove(&pod);
            return;
        }
        rules.unwrap();
        // Applying rules again replaces the table.
        nft::apply(ranges, &[], &[forward]).unwrap();
        // Add a default route. Service traffic must not use it.
        let mut links = Links::open().unwrap();
        links.add_bridge("out0").unwrap();
        links.add_address(link::index("out0").unwrap(), Ipv4Addr::new(10, 0, 2, 15), 24).unwrap();
        links.add_default_route(Ipv4Addr::new(10, 0, 2, 2)).unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, from) = listener.accept().unwrap();
            stream.write_all(b"hello").unwrap();
            from
        });
        let namespace = pod.namespace.clone();
        let client = std::thread::spawn(move || {
            let file = std::fs::File::open(namespace).unwrap();
            rustix::thread::move_into_link_name_space(file.as_fd(), Some(rustix::thread::LinkNameSpaceType::Network))
                .unwrap();
            let refused = TcpStream::connect_timeout(&SocketAddr::from((address, 81)), TIMEOUT).unwrap_err();
            assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused, "a port without endpoints");
            let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, 80)), TIMEOUT).unwrap();
            stream.set_read_timeout(Some(TIMEOUT)).unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            text
        });
        assert_eq!(client.join().unwrap(), "hello");
        assert_eq!(server.join().unwrap().ip(), pod.address);
        networks.remove(&pod);
        assert!(!pod.namespace.exists());
        assert_ne!(networks.add("other").map(|next| next.address).unwrap(), pod.address);
        rustix::mount::unmount(dir.path().join("netns/other"), rustix::mount::UnmountFlags::DETACH).unwrap();
    });
}
