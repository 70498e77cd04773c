//! Gives a [jailed](crate::jail::Jail::add_tap) program a TAP interface whose only peer is a descriptor of the caller. It
//! needs no privileges if the kernel permits user namespaces.
//!
//! A new network namespace holds two TAP interfaces, and traffic control redirects every frame from each to the other.
//! No frame reaches an IP stack of the host.
//!
//! ```text
//! program --- INTERFACE_NAME <--> peer interface --- filter --- the caller's descriptor
//! ```
//!
//! The peer interface has no offloads, so the kernel segments the program's packets and completes their checksums
//! before the filter sees them.

use crate::netlink::{Connection, Message, flag};
use crate::socket_filter::Instruction;
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, RecvAncillaryMessage, SendAncillaryMessage, SocketFlags, SocketType};
use rustix::thread::{self, CapabilitySet, LinkNameSpaceType, UnshareFlags};
use std::ffi::CStr;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// The name of the interface that the program opens.
pub const INTERFACE_NAME: &str = "tap0";
const INTERFACE_INDEX: u32 = 100;
const INTERFACE_FLAGS: libc::c_int = libc::IFF_TAP | libc::IFF_NO_PI;
const DEVICE_PATH: &CStr = c"/dev/net/tun";
const PEER_NAME: &str = "peer0";
const PEER_INDEX: u32 = 101;

/// The number of descriptors that [`open_in_new_namespace`] returns.
const DESCRIPTOR_COUNT: usize = 4;

// From linux/pkt_sched.h, linux/pkt_cls.h and linux/tc_act/tc_mirred.h.
const TC_H_INGRESS: u32 = 0xffff_fff1;
const INGRESS_HANDLE: u32 = 0xffff_0000;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_U32_SEL: u16 = 5;
const TCA_U32_ACT: u16 = 7;
const TC_U32_TERMINAL: u8 = 1;
const TCA_ACT_KIND: u16 = 1;
const TCA_ACT_OPTIONS: u16 = 2;
const TCA_MIRRED_PARMS: u16 = 2;
const TC_ACT_STOLEN: u32 = 4;
const TCA_EGRESS_REDIR: u32 = 1;

/// The network namespace of a TAP interface. It exists while this value, a process in it or the peer's descriptor does.
#[derive(Debug)]
pub(crate) struct TapNamespace {
    network: OwnedFd,
    /// The user namespace that was created to own `network`.
    new_owner: Option<OwnedFd>,
}

/// The user namespace that owns a new network namespace.
enum Owner {
    Current,
    Existing(OwnedFd),
    New,
}

impl TapNamespace {
    /// Creates the namespace for a process that runs in `user_namespace`, or else in that of the caller. Returns it with
    /// the peer's descriptor.
    pub(crate) fn create(user_namespace: Option<&OwnedFd>, filter: &[Instruction]) -> io::Result<(Self, OwnedFd)> {
        let required = CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN;
        let owner = match user_namespace {
            Some(namespace) => Owner::Existing(namespace.try_clone()?),
            None if thread::capabilities(None)?.effective.contains(required) => Owner::Current,
            None => Owner::New,
        };
        let has_new_owner = matches!(owner, Owner::New);
        let [peer, netlink, network, owner] = open_in_new_namespace(owner)?;
        create_interface(&peer, PEER_NAME, PEER_INDEX)?;
        attach_filter(&peer, filter)?;
        let mut netlink = Connection::from_socket(netlink);
        for (from, to) in [(INTERFACE_INDEX, PEER_INDEX), (PEER_INDEX, INTERFACE_INDEX)] {
            for request in [add_ingress_queue(from), add_redirect(from, to), bring_up(from)] {
                netlink.request(request)?;
            }
        }
        Ok((Self { network, new_owner: has_new_owner.then_some(owner) }, peer))
    }

    /// Moves a process with one thread into the namespace, and lets `uid` open the interface. Allocates no memory.
    pub(crate) fn enter(&self, uid: u32) -> io::Result<()> {
        if let Some(owner) = &self.new_owner {
            thread::move_into_link_name_space(owner.as_fd(), Some(LinkNameSpaceType::User))?;
        }
        thread::move_into_link_name_space(self.network.as_fd(), Some(LinkNameSpaceType::Network))?;
        // Some kernels let only a privileged process open an interface that has no owner.
        let interface = open(DEVICE_PATH, OFlags::RDWR)?;
        crate::tun::attach(&interface, INTERFACE_NAME, INTERFACE_FLAGS)?;
        control(&interface, libc::TUNSETOWNER, std::ptr::without_provenance_mut::<()>(uid as usize))
    }
}

/// Creates a network namespace with the program's interface. Returns a descriptor of the TUN driver and a netlink socket
/// in that namespace, and then the namespace and its owner.
///
/// A child process does this, because a process with several threads cannot create a user namespace. A concurrent fork
/// could also keep the interface open, which only one process at a time may do.
fn open_in_new_namespace(owner: Owner) -> io::Result<[OwnedFd; DESCRIPTOR_COUNT]> {
    let uid_map = format!("{0} {0} 1", rustix::process::geteuid().as_raw());
    let gid_map = format!("{0} {0} 1", rustix::process::getegid().as_raw());
    let (receiver, sender) = UnixDatagram::pair()?;
    let hook = move || {
        let mut flags = UnshareFlags::NEWNET;
        match &owner {
            Owner::Current => {}
            Owner::Existing(owner) => thread::move_into_link_name_space(owner.as_fd(), Some(LinkNameSpaceType::User))?,
            Owner::New => flags |= UnshareFlags::NEWUSER,
        }
        // SAFETY: the forked child has one thread, and its descriptor table is not unshared.
        #[allow(unsafe_code)]
        unsafe { thread::unshare_unsafe(flags) }?;
        if matches!(owner, Owner::New) {
            rustix::io::write(open(c"/proc/self/setgroups", OFlags::WRONLY)?, b"deny")?;
            rustix::io::write(open(c"/proc/self/uid_map", OFlags::WRONLY)?, uid_map.as_bytes())?;
            rustix::io::write(open(c"/proc/self/gid_map", OFlags::WRONLY)?, gid_map.as_bytes())?;
        }
        let interface = open(DEVICE_PATH, OFlags::RDWR)?;
        create_interface(&interface, INTERFACE_NAME, INTERFACE_INDEX)?;
        // The interface must outlast this descriptor, because the program opens it by name.
        control(&interface, libc::TUNSETPERSIST, std::ptr::without_provenance_mut::<()>(1))?;
        let descriptors = [
            open(DEVICE_PATH, OFlags::RDWR | OFlags::NONBLOCK)?,
            net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?,
            open(c"/proc/self/ns/net", OFlags::RDONLY)?,
            open(c"/proc/self/ns/user", OFlags::RDONLY)?,
        ];
        send_descriptors(&sender, &descriptors)
    };
    let mut command = Command::new("/bin/sh");
    command.args(["-c", ""]).env_clear().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // SAFETY: the closure runs between fork and exec. It makes only system calls, and neither allocates nor locks.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(hook);
    }
    command.status()?;
    receive_descriptors(&receiver)
}

fn open(path: &CStr, flags: OFlags) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, flags | OFlags::CLOEXEC, Mode::empty())?)
}

fn send_descriptors(socket: &UnixDatagram, descriptors: &[OwnedFd; DESCRIPTOR_COUNT]) -> io::Result<()> {
    let borrowed = descriptors.each_ref().map(AsFd::as_fd);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTOR_COUNT))];
    let mut ancillary = net::SendAncillaryBuffer::new(&mut space);
    ancillary.push(SendAncillaryMessage::ScmRights(&borrowed));
    net::sendmsg(socket, &[IoSlice::new(&[0])], &mut ancillary, net::SendFlags::empty())?;
    Ok(())
}

fn receive_descriptors(socket: &UnixDatagram) -> io::Result<[OwnedFd; DESCRIPTOR_COUNT]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTOR_COUNT))];
    let mut ancillary = net::RecvAncillaryBuffer::new(&mut space);
    let flags = net::RecvFlags::DONTWAIT | net::RecvFlags::CMSG_CLOEXEC;
    net::recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, flags)?;
    let descriptors: Vec<OwnedFd> = match ancillary.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    // The kernel drops the descriptors that exceed the receiver's limit.
    descriptors.try_into().map_err(|_| Errno::MFILE.into())
}

fn create_interface(device: &OwnedFd, name: &str, mut index: u32) -> io::Result<()> {
    control(device, libc::TUNSETIFINDEX, &raw mut index)?;
    crate::tun::attach(device, name, INTERFACE_FLAGS)
}

fn attach_filter(device: &OwnedFd, program: &[Instruction]) -> io::Result<()> {
    let mut filter: Vec<_> = program.iter().map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
    let len = u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut program = libc::sock_fprog { len, filter: filter.as_mut_ptr() };
    control(device, libc::TUNATTACHFILTER, &raw mut program)
}

/// Makes a request of the TUN driver that at most reads a `T` from `argument`.
fn control<T>(device: &OwnedFd, request: libc::Ioctl, argument: *mut T) -> io::Result<()> {
    // SAFETY: these requests write to no memory of this process, and the kernel checks the addresses that it reads.
    #[allow(unsafe_code)]
    let result = unsafe { libc::ioctl(device.as_raw_fd(), request, argument) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Encodes a structure that consists of 32-bit fields.
fn encode(fields: &[u32]) -> Vec<u8> {
    fields.iter().flat_map(|field| field.to_ne_bytes()).collect()
}

fn bring_up(index: u32) -> Message {
    let up = libc::IFF_UP.cast_unsigned();
    let mut message = Message::new(libc::RTM_NEWLINK, 0);
    // A `struct ifinfomsg`: the family and type, the index, the flags and their mask.
    message.raw(&encode(&[0, index, up, up]));
    message
}

fn add_ingress_queue(index: u32) -> Message {
    let mut message = Message::new(libc::RTM_NEWQDISC, flag::CREATE | flag::EXCLUSIVE);
    // A `struct tcmsg`: the family, the index, the handle, the parent and the information.
    message.raw(&encode(&[0, index, INGRESS_HANDLE, TC_H_INGRESS, 0])).string(TCA_KIND, "ingress");
    message
}

/// Sends every frame that arrives on the interface `from` out of the interface `to`.
fn add_redirect(from: u32, to: u32) -> Message {
    const FIRST_ACTION: u16 = 1;
    let all_protocols = u32::from((libc::ETH_P_ALL as u16).to_be());
    // A `struct tc_mirred`: the index, capabilities and verdict, two reference counts, the action and its interface.
    let parameters = encode(&[0, 0, TC_ACT_STOLEN, 0, 0, TCA_EGRESS_REDIR, to]);
    let add_action = |action: &mut Message| {
        action.string(TCA_ACT_KIND, "mirred").nested(TCA_ACT_OPTIONS, |options| {
            options.attribute(TCA_MIRRED_PARMS, &parameters);
        });
    };
    // A `struct tc_u32_sel` without keys, which matches every frame. Its first byte has the flags.
    let mut selector = [0; 16];
    selector[0] = TC_U32_TERMINAL;
    let mut message = Message::new(libc::RTM_NEWTFILTER, flag::CREATE | flag::EXCLUSIVE);
    message.raw(&encode(&[0, from, 0, INGRESS_HANDLE, all_protocols])).string(TCA_KIND, "u32");
    message.nested(TCA_OPTIONS, |options| {
        options.attribute(TCA_U32_SEL, &selector).nested(TCA_U32_ACT, |actions| {
            actions.nested(FIRST_ACTION, add_action);
        });
    });
    message
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    const ALLOWED_TYPE: u16 = 0x88b5;
    const DENIED_TYPE: u16 = 0x88b6;
    /// Loads the EtherType, and accepts only [`ALLOWED_TYPE`].
    const FILTER: [Instruction; 4] =
        [(0x28, 0, 0, 12), (0x15, 0, 1, ALLOWED_TYPE as u32), (0x06, 0, 0, u32::MAX), (0x06, 0, 0, 0)];

    fn frame(ether_type: u16) -> Vec<u8> {
        [&[2; 12][..], &ether_type.to_be_bytes(), &[7; 46]].concat()
    }

    /// Returns the next frame that is not one of the kernel's own IPv6 packets.
    fn receive(device: &OwnedFd, timeout_seconds: i64) -> Option<Vec<u8>> {
        loop {
            let timeout = Timespec { tv_sec: timeout_seconds, tv_nsec: 0 };
            if poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&timeout)).unwrap() == 0 {
                return None;
            }
            let mut buffer = [0; 2048];
            let length = rustix::io::read(device, &mut buffer).unwrap();
            if buffer[12..14] != [0x86, 0xdd] {
                return Some(buffer[..length].to_vec());
            }
        }
    }

    #[test]
    fn only_the_frames_to_the_peer_are_filtered() {
        if !thread::capabilities(None).unwrap().effective.contains(CapabilitySet::SYS_ADMIN | CapabilitySet::NET_ADMIN)
        {
            return eprintln!("skipped: this test needs root");
        }
        let (namespace, peer) = TapNamespace::create(None, &FILTER).unwrap();
        let open_by_name = move || {
            namespace.enter(0)?;
            let device = open(DEVICE_PATH, OFlags::RDWR)?;
            crate::tun::attach(&device, INTERFACE_NAME, INTERFACE_FLAGS).map(|()| device)
        };
        let interface = std::thread::spawn(open_by_name).join().unwrap().unwrap();
        for ether_type in [DENIED_TYPE, ALLOWED_TYPE] {
            rustix::io::write(&interface, &frame(ether_type)).unwrap();
        }
        assert_eq!(receive(&peer, 30), Some(frame(ALLOWED_TYPE)));

        // The kernel starts the interface's queue shortly after it is opened, and drops frames until then.
        let arrives = |_| {
            rustix::io::write(&peer, &frame(DENIED_TYPE)).unwrap();
            receive(&interface, 1) == Some(frame(DENIED_TYPE))
        };
        assert!((0..30).any(arrives), "the peer's frame does not arrive");
    }
}
