//! Configures links, addresses and routes through rtnetlink.

use super::address::ALL_ADDRESSES;
use super::netlink::{Connection, Message, flag};
use ipnet::Ipv4Net;
use rustix::net::{AddressFamily, SocketType, netdevice, socket};
use std::io;
use std::net::Ipv4Addr;

const NETLINK_ROUTE: isize = 0;
const AF_INET: u8 = 2;
const RTM_NEWLINK: u16 = 16;
const RTM_DELLINK: u16 = 17;
const RTM_NEWADDR: u16 = 20;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
/// The MAC address of the node's end of every veth pair. Setting one keeps udev from changing it later.
const GATEWAY_MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINKINFO: u16 = 18;
const IFLA_NET_NS_FD: u16 = 28;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const VETH_INFO_PEER: u16 = 1;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_METRICS: u16 = 8;
const RTAX_MTU: u16 = 2;
const RT_TABLE_MAIN: u8 = 254;
const RT_SCOPE_LINK: u8 = 253;
const RTPROT_BOOT: u8 = 3;
const RTN_UNICAST: u8 = 1;
const RTN_UNREACHABLE: u8 = 7;
const IFF_UP: u32 = 1;

/// An rtnetlink connection in the calling thread's network namespace.
#[derive(Debug)]
pub(crate) struct Links(Connection);

/// Encodes a `struct ifinfomsg` that sets `flags` and leaves the other flags unchanged.
fn link_header(flags: u32) -> [u8; 16] {
    let mut header = [0; 16];
    header[8..12].copy_from_slice(&flags.to_ne_bytes());
    header[12..].copy_from_slice(&flags.to_ne_bytes());
    header
}

/// Returns the index of a link in the calling thread's network namespace.
pub(crate) fn index(name: &str) -> io::Result<u32> {
    let ioctl_socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    Ok(netdevice::name_to_index(&ioctl_socket, name)?)
}

impl Links {
    pub(crate) fn open() -> io::Result<Self> {
        Connection::open(NETLINK_ROUTE).map(Self)
    }

    /// Sets a link up.
    pub(crate) fn bring_up(&mut self, name: &str) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWLINK, 0);
        message.raw(&link_header(IFF_UP)).string(IFLA_IFNAME, name);
        self.0.request(message)
    }

    /// Gives a link a hardware address.
    pub(crate) fn set_hardware_address(&mut self, name: &str, address: [u8; 6]) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWLINK, 0);
        message.raw(&link_header(0)).string(IFLA_IFNAME, name).attribute(IFLA_ADDRESS, &address);
        self.0.request(message)
    }

    /// Sets the MTU of a link.
    pub(crate) fn set_mtu(&mut self, name: &str, mtu: u32) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWLINK, 0);
        message.raw(&link_header(0)).string(IFLA_IFNAME, name).native_u32(IFLA_MTU, mtu);
        self.0.request(message)
    }

    /// Adds a veth pair: `name` is up, and `peer` is in `namespace_fd`.
    pub(crate) fn add_veth_pair(&mut self, name: &str, peer: &str, namespace_fd: i32) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWLINK, flag::CREATE | flag::EXCLUSIVE);
        message.raw(&link_header(IFF_UP)).string(IFLA_IFNAME, name).attribute(IFLA_ADDRESS, &GATEWAY_MAC);
        message.nested(IFLA_LINKINFO, |info| {
            info.string(IFLA_INFO_KIND, "veth").nested(IFLA_INFO_DATA, |data| {
                data.nested(VETH_INFO_PEER, |peer_info| {
                    peer_info.raw(&link_header(0)).string(IFLA_IFNAME, peer);
                    peer_info.attribute(IFLA_NET_NS_FD, &namespace_fd.to_ne_bytes());
                });
            });
        });
        self.0.request(message)
    }

    /// Removes a link, and its peer with it.
    pub(crate) fn remove(&mut self, name: &str) -> io::Result<()> {
        let mut message = Message::new(RTM_DELLINK, 0);
        message.raw(&link_header(0)).string(IFLA_IFNAME, name);
        self.0.request(message)
    }

    /// Adds an address to a link.
    pub(crate) fn add_address(&mut self, link_index: u32, address: Ipv4Addr, prefix: u8) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWADDR, flag::CREATE | flag::EXCLUSIVE);
        // `struct ifaddrmsg`: family, prefix length, flags, scope and link index.
        let mut header = [AF_INET, prefix, 0, 0, 0, 0, 0, 0];
        header[4..].copy_from_slice(&link_index.to_ne_bytes());
        message.raw(&header).attribute(IFA_LOCAL, &address.octets()).attribute(IFA_ADDRESS, &address.octets());
        self.0.request(message)
    }

    /// Adds the default route.
    pub(crate) fn add_default_route(&mut self, gateway: Ipv4Addr) -> io::Result<()> {
        self.add_gateway_route(ALL_ADDRESSES, gateway, None)
    }

    /// Routes a range through a gateway. Without an `mtu`, the link's applies.
    pub(crate) fn add_gateway_route(&mut self, range: Ipv4Net, gateway: Ipv4Addr, mtu: Option<u32>) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWROUTE, flag::CREATE | flag::EXCLUSIVE);
        // `struct rtmsg`: family, two prefix lengths, TOS, table, protocol, scope, route type and flags.
        message
            .raw(&[AF_INET, range.prefix_len(), 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_UNICAST, 0, 0, 0, 0])
            .attribute(RTA_DST, &range.network().octets())
            .attribute(RTA_GATEWAY, &gateway.octets());
        if let Some(mtu) = mtu {
            message.nested(RTA_METRICS, |metrics| {
                metrics.native_u32(RTAX_MTU, mtu);
            });
        }
        self.0.request(message)
    }

    /// Routes a range to a link, without a gateway.
    pub(crate) fn add_link_route(&mut self, link_index: u32, range: Ipv4Net) -> io::Result<()> {
        self.change_link_route(Message::new(RTM_NEWROUTE, flag::CREATE | flag::EXCLUSIVE), link_index, range)
    }

    /// Removes a route that [`Self::add_link_route`] added.
    pub(crate) fn remove_link_route(&mut self, link_index: u32, range: Ipv4Net) -> io::Result<()> {
        self.change_link_route(Message::new(RTM_DELROUTE, 0), link_index, range)
    }

    fn change_link_route(&mut self, mut message: Message, link_index: u32, range: Ipv4Net) -> io::Result<()> {
        message
            .raw(&[
                AF_INET,
                range.prefix_len(),
                0,
                0,
                RT_TABLE_MAIN,
                RTPROT_BOOT,
                RT_SCOPE_LINK,
                RTN_UNICAST,
                0,
                0,
                0,
                0,
            ])
            .attribute(RTA_DST, &range.network().octets())
            .native_u32(RTA_OIF, link_index);
        self.0.request(message)
    }

    /// Adds an `unreachable` route. More specific routes take precedence.
    pub(crate) fn add_unreachable_route(&mut self, range: Ipv4Net) -> io::Result<()> {
        let mut message = Message::new(RTM_NEWROUTE, flag::CREATE | flag::EXCLUSIVE);
        message
            .raw(&[AF_INET, range.prefix_len(), 0, 0, RT_TABLE_MAIN, RTPROT_BOOT, 0, RTN_UNREACHABLE, 0, 0, 0, 0])
            .attribute(RTA_DST, &range.network().octets());
        self.0.request(message)
    }
}

/// The addresses of the uplink, which is QEMU's user-mode network.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UplinkConfig {
    pub(crate) address: Ipv4Addr,
    /// Prefix length in bits.
    pub(crate) prefix: u8,
    /// The default gateway, which is also the host's address.
    pub(crate) gateway: Ipv4Addr,
}

impl Default for UplinkConfig {
    fn default() -> Self {
        Self { address: Ipv4Addr::new(10, 0, 2, 15), prefix: 24, gateway: Ipv4Addr::new(10, 0, 2, 2) }
    }
}

/// Configures the loopback interface, the uplink and the default route.
pub(crate) fn set_up_uplink(network: &UplinkConfig) -> io::Result<()> {
    let mut links = Links::open()?;
    links.bring_up("lo")?;
    links.add_address(index("eth0")?, network.address, network.prefix)?;
    links.bring_up("eth0")?;
    links.add_default_route(network.gateway)
}
