//! Encodes a rule as nftables expressions: instructions that load packet data into a register, and then test or use it.

use super::constants::*;
use super::{Field, Rule, Set, SetNames, Statement};
use crate::net::netlink::Message;
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The offset of the destination port in a TCP, UDP or SCTP header.
const DESTINATION_PORT_OFFSET: u32 = 2;
/// The index of `lo` in every network namespace.
const LOOPBACK_INDEX: u32 = 1;
/// The bits of the conntrack states `established` and `related`.
const ESTABLISHED_OR_RELATED: u32 = 0b110;

/// Appends the rule's expressions to `list`. `sets` must name every set that the rule uses.
pub(super) fn encode(list: &mut Message, rule: &Rule, sets: &SetNames) {
    match_meta(list, NFT_META_NFPROTO, NFT_CMP_EQ, &[NFPROTO_IPV4]);
    for statement in rule {
        encode_statement(list, statement, sets);
    }
}

fn encode_statement(list: &mut Message, statement: &Statement, sets: &SetNames) {
    match statement {
        Statement::In(field, range) => match_cidr(list, *field, NFT_CMP_EQ, *range),
        Statement::NotIn(field, range) => match_cidr(list, *field, NFT_CMP_NEQ, *range),
        Statement::NotInSet(field, set) => {
            load_address(list, *field);
            add_expression(list, "lookup", |data| {
                data.string(NFTA_LOOKUP_SET, &sets[set]).be32(NFTA_LOOKUP_SREG, NFT_REG_1);
                data.be32(NFTA_LOOKUP_FLAGS, NFT_LOOKUP_F_INV);
            });
        }
        Statement::InSet(field, set) => {
            load_address(list, *field);
            add_expression(list, "lookup", |data| {
                data.string(NFTA_LOOKUP_SET, &sets[set]).be32(NFTA_LOOKUP_SREG, NFT_REG_1);
            });
        }
        Statement::Ports(protocol, ports) => {
            match_meta(list, NFT_META_L4PROTO, NFT_CMP_EQ, &[*protocol as u8]);
            load_payload(list, NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT_OFFSET, 2);
            if ports.start() == ports.end() {
                compare(list, NFT_CMP_EQ, &ports.start().to_be_bytes());
            } else {
                compare(list, NFT_CMP_GTE, &ports.start().to_be_bytes());
                compare(list, NFT_CMP_LTE, &ports.end().to_be_bytes());
            }
        }
        Statement::NotFromLoopback => match_meta(list, NFT_META_IIF, NFT_CMP_NEQ, &LOOPBACK_INDEX.to_ne_bytes()),
        Statement::NotToLoopback => match_meta(list, NFT_META_OIF, NFT_CMP_NEQ, &LOOPBACK_INDEX.to_ne_bytes()),
        Statement::Established => match_conntrack(list, NFT_CT_STATE, ESTABLISHED_OR_RELATED, NFT_CMP_NEQ),
        Statement::NotDnat => match_conntrack(list, NFT_CT_STATUS, IPS_DST_NAT, NFT_CMP_EQ),
        Statement::FirstPacket => match_conntrack(list, NFT_CT_STATUS, IPS_CONFIRMED, NFT_CMP_EQ),
        Statement::AboveRate(per_second) => add_expression(list, "limit", |data| {
            data.attribute(NFTA_LIMIT_RATE, &u64::from(*per_second).to_be_bytes());
            data.attribute(NFTA_LIMIT_UNIT, &1_u64.to_be_bytes());
            data.be32(NFTA_LIMIT_BURST, *per_second).be32(NFTA_LIMIT_FLAGS, NFT_LIMIT_F_INV);
        }),
        Statement::OneIn(modulus) => {
            // Unlike `numgen`, `meta random` is in every kernel with nftables. A comparison reads it as big-endian.
            match_meta(list, NFT_META_PRANDOM, NFT_CMP_LTE, &(u32::MAX / modulus).to_be_bytes());
        }
        Statement::SentTo(frontend) => {
            add_expression(list, "ct", |data| {
                data.be32(NFTA_CT_DREG, NFT_REG_1).be32(NFTA_CT_KEY, NFT_CT_DIRECTION);
            });
            compare(list, NFT_CMP_EQ, &[IP_CT_DIR_ORIGINAL]);
            match_original_tuple(list, NFT_CT_DST_IP, &frontend.ip().octets());
            match_original_tuple(list, NFT_CT_PROTO_DST, &frontend.port().to_be_bytes());
        }
        Statement::RememberSource(set, timeout) => {
            load_address(list, Field::Source);
            update_set(list, &sets[set], *timeout);
        }
        Statement::RememberConnection(timeout) => {
            // Register 1 consists of the first four 32-bit registers.
            load_address(list, Field::Source);
            load_payload_into(list, NFT_REG32_00 + 1, NFT_PAYLOAD_NETWORK_HEADER, Field::Destination as u32, 4);
            load_payload_into(list, NFT_REG32_00 + 2, NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT_OFFSET, 2);
            update_set(list, &sets[&Set::Connections], *timeout);
        }
        Statement::FromCgroup { level, id } => {
            add_expression(list, "socket", |data| {
                data.be32(NFTA_SOCKET_KEY, NFT_SOCKET_CGROUPV2).be32(NFTA_SOCKET_DREG, NFT_REG_1);
                data.be32(NFTA_SOCKET_LEVEL, *level);
            });
            compare(list, NFT_CMP_EQ, &id.to_ne_bytes());
        }
        Statement::Dnat(endpoint) => {
            load_immediate(list, NFT_REG_1, &endpoint.ip().octets());
            load_immediate(list, NFT_REG_2, &endpoint.port().to_be_bytes());
            add_expression(list, "nat", |data| {
                data.be32(NFTA_NAT_TYPE, NFT_NAT_DNAT).be32(NFTA_NAT_FAMILY, NFPROTO_IPV4.into());
                data.be32(NFTA_NAT_REG_ADDR_MIN, NFT_REG_1).be32(NFTA_NAT_REG_PROTO_MIN, NFT_REG_2);
            });
        }
        Statement::DnatAddress(address) => translate_address(list, NFT_NAT_DNAT, *address),
        Statement::Snat(address) => translate_address(list, NFT_NAT_SNAT, *address),
        Statement::Masquerade => add_expression(list, "masq", |_| {}),
        Statement::Reject => add_expression(list, "reject", |data| {
            data.be32(NFTA_REJECT_TYPE, NFT_REJECT_ICMPX_UNREACH);
            data.attribute(NFTA_REJECT_ICMP_CODE, &[NFT_REJECT_ICMPX_PORT_UNREACH]);
        }),
        Statement::Drop => set_verdict(list, NF_DROP, None),
        Statement::Return => set_verdict(list, NFT_RETURN, None),
        Statement::Jump(chain) => set_verdict(list, NFT_JUMP, Some(chain)),
    }
}

/// Appends an attribute that holds a constant.
pub(super) fn add_value(message: &mut Message, kind: u16, value: &[u8]) {
    message.nested(kind, |data| {
        data.attribute(NFTA_DATA_VALUE, value);
    });
}

fn add_expression(list: &mut Message, name: &str, write: impl FnOnce(&mut Message)) {
    list.nested(NFTA_LIST_ELEM, |element| {
        element.string(NFTA_EXPR_NAME, name).nested(NFTA_EXPR_DATA, write);
    });
}

/// Adds the key in register 1 to a dynamic set, or restarts its timeout.
fn update_set(list: &mut Message, name: &str, timeout: Duration) {
    let milliseconds = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
    add_expression(list, "dynset", |data| {
        data.string(NFTA_DYNSET_SET_NAME, name).be32(NFTA_DYNSET_OP, NFT_DYNSET_OP_UPDATE);
        data.be32(NFTA_DYNSET_SREG_KEY, NFT_REG_1).attribute(NFTA_DYNSET_TIMEOUT, &milliseconds.to_be_bytes());
    });
}

fn translate_address(list: &mut Message, nat_type: u32, address: Ipv4Addr) {
    load_immediate(list, NFT_REG_1, &address.octets());
    add_expression(list, "nat", |data| {
        data.be32(NFTA_NAT_TYPE, nat_type).be32(NFTA_NAT_FAMILY, NFPROTO_IPV4.into());
        data.be32(NFTA_NAT_REG_ADDR_MIN, NFT_REG_1);
    });
}

fn set_verdict(list: &mut Message, code: i32, chain: Option<&str>) {
    add_expression(list, "immediate", |data| {
        data.be32(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT).nested(NFTA_IMMEDIATE_DATA, |value| {
            value.nested(NFTA_DATA_VERDICT, |verdict| {
                verdict.attribute(NFTA_VERDICT_CODE, &code.to_be_bytes());
                if let Some(chain) = chain {
                    verdict.string(NFTA_VERDICT_CHAIN, chain);
                }
            });
        });
    });
}

fn match_meta(list: &mut Message, key: u32, operator: u32, value: &[u8]) {
    add_expression(list, "meta", |data| {
        data.be32(NFTA_META_DREG, NFT_REG_1).be32(NFTA_META_KEY, key);
    });
    compare(list, operator, value);
}

/// Compares the selected `bits` of a conntrack field with zero.
fn match_conntrack(list: &mut Message, key: u32, bits: u32, operator: u32) {
    add_expression(list, "ct", |data| {
        data.be32(NFTA_CT_DREG, NFT_REG_1).be32(NFTA_CT_KEY, key);
    });
    apply_mask(list, bits.to_ne_bytes());
    compare(list, operator, &[0; 4]);
}

/// Compares a field of the connection's first packet, before NAT, with `value`.
fn match_original_tuple(list: &mut Message, key: u32, value: &[u8]) {
    add_expression(list, "ct", |data| {
        data.be32(NFTA_CT_DREG, NFT_REG_1).be32(NFTA_CT_KEY, key).attribute(NFTA_CT_DIRECTION, &[IP_CT_DIR_ORIGINAL]);
    });
    compare(list, NFT_CMP_EQ, value);
}

fn match_cidr(list: &mut Message, field: Field, operator: u32, range: Ipv4Net) {
    load_address(list, field);
    if range.prefix_len() < 32 {
        apply_mask(list, range.netmask().octets());
    }
    compare(list, operator, &range.network().octets());
}

fn load_address(list: &mut Message, field: Field) {
    load_payload(list, NFT_PAYLOAD_NETWORK_HEADER, field as u32, 4);
}

/// Loads `length` bytes into register 1. `base` selects the network header or the transport header.
fn load_payload(list: &mut Message, base: u32, offset: u32, length: u32) {
    load_payload_into(list, NFT_REG_1, base, offset, length);
}

fn load_payload_into(list: &mut Message, register: u32, base: u32, offset: u32, length: u32) {
    add_expression(list, "payload", |data| {
        data.be32(NFTA_PAYLOAD_DREG, register).be32(NFTA_PAYLOAD_BASE, base);
        data.be32(NFTA_PAYLOAD_OFFSET, offset).be32(NFTA_PAYLOAD_LEN, length);
    });
}

fn load_immediate(list: &mut Message, register: u32, value: &[u8]) {
    add_expression(list, "immediate", |data| {
        add_value(data.be32(NFTA_IMMEDIATE_DREG, register), NFTA_IMMEDIATE_DATA, value);
    });
}

/// Clears the bits of register 1 that are not in `mask`.
fn apply_mask(list: &mut Message, mask: [u8; 4]) {
    add_expression(list, "bitwise", |data| {
        data.be32(NFTA_BITWISE_SREG, NFT_REG_1).be32(NFTA_BITWISE_DREG, NFT_REG_1).be32(NFTA_BITWISE_LEN, 4);
        add_value(data, NFTA_BITWISE_MASK, &mask);
        add_value(data, NFTA_BITWISE_XOR, &[0; 4]);
    });
}

/// Compares register 1 with `value`.
fn compare(list: &mut Message, operator: u32, value: &[u8]) {
    add_expression(list, "cmp", |data| {
        add_value(data.be32(NFTA_CMP_SREG, NFT_REG_1).be32(NFTA_CMP_OP, operator), NFTA_CMP_DATA, value);
    });
}
