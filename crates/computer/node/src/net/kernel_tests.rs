//! Tests links and nftables rules against the kernel, in a private network namespace. Skipped if the process cannot
//! create one or the kernel lacks a feature.

use super::link::{self, Links};
use super::nft::{self, ClusterCidrs, Forward, Protocol};
use super::pods::PodNetworks;
use os_linux::namespace::{Namespace, within_new};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::process::Command;
use std::time::Duration;

const EPROTONOSUPPORT: i32 = 93;
const EOPNOTSUPP: i32 = 95;
const TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `test` on a thread in a new network namespace.
fn in_new_network_namespace(test: impl FnOnce() + Send) {
    let result = within_new(Namespace::Network, || {
        Links::open()?.bring_up("lo")?;
        // Distinguish a failed test from a failure to create the namespace.
        Ok(std::panic::catch_unwind(std::panic::AssertUnwindSafe(test)))
    });
    match result {
        Ok(Err(panic)) => std::panic::resume_unwind(panic),
        Ok(Ok(())) => {}
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::PermissionDenied, "{error}"),
    }
}

#[test]
fn a_pod_reaches_a_service() {
    in_new_network_namespace(|| {
        let dir = tempfile::tempdir().unwrap();
        let pod_cidr = "10.244.9.0/24".parse().unwrap();
        let networks = PodNetworks::new(pod_cidr, dir.path().join("netns"));
        let pod = match networks.add("uid") {
            Ok(pod) => pod,
            Err(error) if error.raw_os_error() == Some(EOPNOTSUPP) => return,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(pod.address, Ipv4Addr::new(10, 244, 9, 2));
        // The bridge has a fixed MAC address, which does not change when a Pod is removed.
        if let Ok(output) = Command::new("ip").args(["-o", "link", "show", "pods0"]).output() {
            let output = String::from_utf8_lossy(&output.stdout);
            assert!(output.contains("link/ether 02:00:00:00:00:01"), "{output}");
        }
        let listener = TcpListener::bind(("10.244.9.1", 0)).unwrap();
        let SocketAddr::V4(endpoint) = listener.local_addr().unwrap() else { panic!() };
        let service_ip = Ipv4Addr::new(10, 96, 0, 7);
        let forward =
            Forward { protocol: Protocol::Tcp, address: service_ip, port: 80, endpoints: vec![endpoint, endpoint] };
        let ranges = ClusterCidrs { pods: pod_cidr, services: "10.96.0.0/16".parse().unwrap() };
        let applied = nft::apply(ranges, &[endpoint], std::slice::from_ref(&forward));
        if applied.as_ref().is_err_and(|error| matches!(error.raw_os_error(), Some(EPROTONOSUPPORT | EOPNOTSUPP))) {
            networks.remove(&pod);
            return;
        }
        applied.unwrap();
        // Applying rules again replaces the table.
        nft::apply(ranges, &[], &[forward]).unwrap();
        // Add a default route. Service traffic must not use it.
        let mut links = Links::open().unwrap();
        links.add_bridge("out0").unwrap();
        links.add_address(link::index("out0").unwrap(), Ipv4Addr::new(10, 0, 2, 15), 24).unwrap();
        links.add_default_route(Ipv4Addr::new(10, 0, 2, 2)).unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, peer_address) = listener.accept().unwrap();
            stream.write_all(b"hello").unwrap();
            peer_address
        });
        let namespace = pod.namespace.clone();
        let client = std::thread::spawn(move || {
            let file = std::fs::File::open(namespace).unwrap();
            rustix::thread::move_into_link_name_space(file.as_fd(), Some(rustix::thread::LinkNameSpaceType::Network))
                .unwrap();
            let refused = TcpStream::connect_timeout(&SocketAddr::from((service_ip, 81)), TIMEOUT).unwrap_err();
            assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused, "a port without endpoints");
            let mut stream = TcpStream::connect_timeout(&SocketAddr::from((service_ip, 80)), TIMEOUT).unwrap();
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
