//! Netlink requests whose replies are read attribute by attribute, for dumps of which only a few fields matter. Blocks.

use std::{io, net::IpAddr};

use netlink_packet_core::NLM_F_REQUEST;
use netlink_sys::{Socket, SocketAddr};
use nix::libc::{NLMSG_DONE, NLMSG_ERROR};

/// The size of a netlink message header.
pub(super) const HEADER_BYTES: usize = 16;
/// Masks the flags out of an attribute's type.
const TYPE_MASK: u16 = 0x3fff;

/// A socket to the kernel, in the network namespace of the calling thread.
pub(super) fn connect(protocol: i32) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    Ok(socket)
}

/// The value of the first attribute of this type.
pub(super) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// The type and value of each attribute.
pub(super) fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let [a, b, c, d] = *bytes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = bytes.get(4..length)?;
        bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & TYPE_MASK, value))
    })
}

/// Encodes an attribute with its padding.
pub(super) fn encode_attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len();
    let mut bytes = [(length as u16).to_ne_bytes(), kind.to_ne_bytes()].concat();
    bytes.extend(value);
    bytes.resize(length.next_multiple_of(4), 0);
    bytes
}

/// Decodes an address of 4 or 16 bytes.
pub(super) fn decode_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Sends one message, and calls `on_entry` for each entry of the response.
pub(super) fn request(
    socket: &Socket,
    (kind, flags): (u16, u16),
    body: &[u8],
    mut on_entry: impl FnMut(&[u8]),
) -> io::Result<()> {
    let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
    let flags = NLM_F_REQUEST | flags;
    let parts: [&[u8]; 5] =
        [&length.to_ne_bytes(), &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body];
    socket.send(&parts.concat(), 0)?;
    loop {
        let (bytes, _) = socket.recv_from_full()?;
        let mut rest = &bytes[..];
        while let Some(&[a, b, c, d, e, f]) = rest.first_chunk() {
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            let body = rest.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
            if matches!(u16::from_ne_bytes([e, f]).into(), NLMSG_DONE | NLMSG_ERROR) {
                return match body.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code)) {
                    0 => Ok(()),
                    code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
                };
            }
            on_entry(body);
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}
