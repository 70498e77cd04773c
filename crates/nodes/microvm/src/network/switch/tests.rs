//! Runs a switch in threads, and exchanges frames with it over the sockets that machines would have.

use super::*;
use crate::monitor;
use crate::network::MAX_FRAME_BYTES;
use crate::network::egress::Rule;
use std::io::Write;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::os::unix::net::UnixDatagram;
use std::thread::JoinHandle;
use std::time::Instant;
use test_support::WAIT_TIMEOUT;

/// An address of the machines 0, 1 and 2, and one that belongs to no port.
const FIRST: &str = "10.244.0.2";
const SECOND: &str = "10.244.1.2";
const THIRD: &str = "10.244.2.2";
const ON_HUB: &str = "10.244.9.2";

struct Fixture {
    monitor: Monitor,
    hub: UnixDatagram,
    /// Stands for the network process: the switch exits when it is written or closed.
    exit: io::PipeWriter,
    thread: JoinHandle<io::Result<()>>,
}

struct TestMachine {
    eth0: UnixDatagram,
    eth1: UnixDatagram,
    nat: UnixDatagram,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = monitor::listen(dir.path()).unwrap();
        let thread = std::thread::spawn(|| control::serve(listener.into()));
        let mut monitor = Monitor::connect(dir.path(), WAIT_TIMEOUT).unwrap();
        let ((switch_end, hub), (process, exit)) = (UnixDatagram::pair().unwrap(), io::pipe().unwrap());
        send(&mut monitor, &Command::ExitWithProcess {}, Some(process.into())).unwrap();
        send(&mut monitor, &Command::SetHubLink {}, Some(switch_end.into())).unwrap();
        Self { monitor, hub: with_timeouts(hub.into()), exit, thread }
    }

    /// Adds a machine with the range `10.244.RANGE.0/24`. Its uplink may not reach 192.0.2.0/24.
    fn add(&mut self, id: &str, range: u8, bytes_per_second: u64) -> TestMachine {
        let (vmm_links, links) = Links::pair(&[Rule::Deny("192.0.2.0/24".parse().unwrap())]).unwrap();
        let pod_cidr = Some(format!("10.244.{range}.0/24"));
        let machine = MachineSpec { id: id.to_owned(), pod_cidr, bytes_per_second: NonZeroU64::new(bytes_per_second) };
        let (nat, hub_link) = send_machine(&mut self.monitor, machine, links).unwrap();
        assert!(hub_link.is_none());
        let [eth0, eth1, nat] = [vmm_links.uplink, vmm_links.cluster, nat].map(with_timeouts);
        TestMachine { eth0, eth1, nat }
    }

    fn add_three(&mut self) -> [UnixDatagram; 3] {
        [0, 1, 2].map(|range| self.add(&range.to_string(), range, 0).eth1)
    }
}

fn with_timeouts(socket: OwnedFd) -> UnixDatagram {
    let socket = UnixDatagram::from(socket);
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).and(socket.set_write_timeout(Some(WAIT_TIMEOUT))).unwrap();
    socket
}

fn octets(address: &str) -> [u8; 4] {
    address.parse::<Ipv4Addr>().unwrap().octets()
}

fn packet(source: &str, destination: &str, frame_bytes: usize) -> Vec<u8> {
    let mut frame = [&[0xff; 12][..], &[0x08, 0x00, 0x45], &[0; 11], &octets(source), &octets(destination)].concat();
    frame.resize(frame_bytes, 0);
    frame
}

fn arp(sender: &str, target: &str) -> Vec<u8> {
    [&[0xff; 12][..], &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], &[2; 6], &octets(sender), &[0; 6], &octets(target)].concat()
}

fn receive(socket: &UnixDatagram) -> Vec<u8> {
    let mut frame = vec![0; 1 << 16];
    let length = socket.recv(&mut frame).unwrap();
    frame[..length].to_vec()
}

/// Frames keep their order, so this also shows that `to` has received no earlier frame of `from`.
#[track_caller]
fn assert_is_next(from: &UnixDatagram, to: &UnixDatagram, frame: &[u8]) {
    from.send(frame).unwrap();
    assert!(receive(to) == frame, "another frame arrived");
}

#[test]
fn a_frame_reaches_only_the_owner_of_its_destination() {
    let mut fixture = Fixture::new();
    let [first, second, third] = fixture.add_three();
    assert_is_next(&first, &second, &arp(FIRST, SECOND));
    assert_is_next(&first, &second, &packet(FIRST, SECOND, MAX_FRAME_BYTES));
    assert_is_next(&first, &third, &packet(FIRST, THIRD, 60));
    assert_is_next(&first, &fixture.hub, &arp(FIRST, ON_HUB));
    assert_is_next(&fixture.hub, &first, &packet(ON_HUB, FIRST, 60));
}

#[test]
fn a_machine_cannot_send_or_receive_as_another() {
    let mut fixture = Fixture::new();
    let [first, second, third] = fixture.add_three();
    for (sender, own_address) in [(&third, THIRD), (&fixture.hub, ON_HUB)] {
        let mut tagged = packet(own_address, FIRST, 60);
        tagged[12] = 0x81;
        let mut other_arp_layout = arp(own_address, FIRST);
        other_arp_layout[18] = 2;
        let truncated = packet(own_address, FIRST, 33);
        for frame in [
            arp(SECOND, FIRST),
            arp(SECOND, SECOND),
            packet(SECOND, FIRST, 60),
            tagged,
            other_arp_layout,
            truncated,
            vec![],
        ] {
            sender.send(&frame).unwrap();
        }
        assert_is_next(sender, &first, &packet(own_address, FIRST, 61));
        assert_is_next(&first, &second, &packet(FIRST, SECOND, 60));
        assert_is_next(&first, sender, &packet(FIRST, own_address, 60));
    }
    third.send(&packet(ON_HUB, FIRST, 60)).unwrap();
    assert_is_next(&third, &first, &packet(THIRD, FIRST, 60));
}

#[test]
fn a_range_passes_to_its_next_machine_and_then_to_the_hub() {
    let mut fixture = Fixture::new();
    let [first, _previous, _] = fixture.add_three();
    let next = fixture.add("next", 1, 0).eth1;
    send(&mut fixture.monitor, &Command::RemoveMachine { id: "1".to_owned() }, None).unwrap();
    assert_is_next(&first, &next, &packet(FIRST, SECOND, 60));
    send(&mut fixture.monitor, &Command::RemoveMachine { id: "next".to_owned() }, None).unwrap();
    assert_is_next(&first, &fixture.hub, &packet(FIRST, SECOND, 60));
}

#[test]
fn a_machine_that_does_not_read_delays_no_other_and_has_a_bounded_queue() {
    const SENT_FRAMES: usize = 1000;
    let mut fixture = Fixture::new();
    let [first, second, third] = fixture.add_three();
    for _ in 0..SENT_FRAMES {
        first.send(&packet(FIRST, SECOND, MAX_FRAME_BYTES)).unwrap();
    }
    assert_is_next(&first, &third, &packet(FIRST, THIRD, 60));
    // Reading 100 frames makes room for a last one.
    (0..100).for_each(|_| drop(receive(&second)));
    first.send(&packet(FIRST, SECOND, 60)).unwrap();
    let remaining_frames = std::iter::repeat_with(|| receive(&second)).take_while(|frame| frame.len() > 60).count();
    assert!(100 + remaining_frames < SENT_FRAMES / 2, "{remaining_frames}");
}

#[test]
fn both_links_share_the_limit_of_each_direction() {
    const FRAME_BYTES: usize = 1000;
    const FRAMES_PER_SECOND: u64 = 1000;
    let mut fixture = Fixture::new();
    let limited = fixture.add("limited", 0, FRAMES_PER_SECOND * FRAME_BYTES as u64);
    let other = fixture.add("other", 1, 0);
    limited.eth0.send(&packet("10.0.2.15", "192.0.2.1", 60)).unwrap();
    let outgoing = [(&limited.eth0, &limited.nat), (&limited.eth1, &other.eth1)];
    let incoming = outgoing.map(|(from, to)| (to, from));
    for (links, frame) in
        [(outgoing, packet(FIRST, SECOND, FRAME_BYTES)), (incoming, packet(SECOND, FIRST, FRAME_BYTES))]
    {
        let started_at = Instant::now();
        for (from, to) in links.iter().cycle().take(FRAMES_PER_SECOND as usize / 2) {
            assert_is_next(from, to, &frame);
        }
        // The frames of the first 100 ms are not delayed.
        assert!(started_at.elapsed().as_millis() >= 400, "{:?}", started_at.elapsed());
    }
}

#[test]
fn the_switch_survives_a_bad_command_and_exits_with_the_network_process() {
    let mut fixture = Fixture::new();
    let error = fixture.monitor.execute("reboot", &serde_json::json!({}), None).unwrap_err();
    assert!(error.to_string().contains("unknown variant"), "{error}");
    let [first, second, _] = fixture.add_three();
    drop(fixture.monitor);
    assert_is_next(&first, &second, &packet(FIRST, SECOND, 60));
    fixture.exit.write_all(b"x").unwrap();
    fixture.thread.join().unwrap().unwrap();
}
