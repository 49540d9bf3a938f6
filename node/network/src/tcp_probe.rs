//! Makes a pod notice that a TCP connection was revoked while it only waits for data.
//!
//! A reset needs the connection's sequence number, which the node does not know. So the pod is sent
//! a SYN, to which its stack responds with a challenge ACK (RFC 5961), and the rules reject that
//! with a valid reset. This also works for the stacks of gVisor and of virtual machines.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rustix::net::{
    AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sendto, socket_with,
};

use super::conntrack::TCP;

const SEGMENT_BYTES: u8 = 20;
const HOP_LIMIT: u8 = 64;
const SYN: u8 = 2;

/// Sends the pod a SYN in the name of its peer.
pub(super) fn send(peer: SocketAddr, pod: SocketAddr) -> io::Result<()> {
    let family = if pod.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::RAW))?;
    sendto(&socket, &packet(peer, pod), SendFlags::DONTWAIT, &SocketAddr::new(pod.ip(), 0))?;
    Ok(())
}

fn packet(peer: SocketAddr, pod: SocketAddr) -> Vec<u8> {
    let mut packet = if pod.is_ipv4() {
        // The kernel fills in the length and the checksum.
        vec![0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, TCP, 0, 0]
    } else {
        vec![0x60, 0, 0, 0, 0, SEGMENT_BYTES, TCP, HOP_LIMIT]
    };
    let addresses_offset = packet.len();
    for address in [peer.ip(), pod.ip()] {
        match address {
            IpAddr::V4(v4) => packet.extend(v4.octets()),
            IpAddr::V6(v6) => packet.extend(v6.octets()),
        }
    }
    packet.extend([peer.port().to_be_bytes(), pod.port().to_be_bytes()].concat());
    // The sequence numbers, the header length, the flags, and a window of 0.
    packet.extend([0_u8; 8]);
    packet.extend([(SEGMENT_BYTES / 4) << 4, SYN, 0, 0]);
    let (words, _) = packet[addresses_offset..].as_chunks();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let checksum = !(((sum + u32::from(TCP + SEGMENT_BYTES)) % 0xffff) as u16);
    packet.extend(checksum.to_be_bytes());
    packet.extend([0_u8; 2]);
    packet
}
