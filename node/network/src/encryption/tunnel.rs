//! Keeps the WireGuard link, its peers and its routes as desired. Blocks.

use std::{collections::BTreeMap, fs, io, path::Path};

use crate::{
    Options, Range,
    host::{MTUS, has_v6, index_of, namespace_socket},
    netlink::{self, Netlink},
    overlay::path_mtu_to,
    services::overlay_link,
    snapshot::Snapshot,
    wireguard::{Device, Key, Peer},
};

/// WireGuard's overhead per packet over IPv4.
const OVERHEAD_BYTES: u32 = 60;

/// The configuration of the link. It exists only with a key and a peer.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub(super) private_key: Option<Key>,
    pub(super) peers: BTreeMap<Key, Peer>,
}

impl Tunnel {
    /// Applies the difference to `previous`, and restores a missing link or route.
    pub(super) fn reconcile(
        &self,
        (name, range, options): (&str, Range, &Options),
        mut previous: Self,
    ) -> io::Result<()> {
        let (netlink, snapshot, name) = (Netlink::new()?, Snapshot::take()?, overlay_link(name));
        let path_mtu = self.peers.values().map(|peer| path_mtu_to(peer.machine)).min();
        let desired = self.private_key.zip(path_mtu);
        let mut link = snapshot.link(&name);
        if link.take_if(|link| desired.is_none() || !link.is_wireguard).is_some() {
            netlink.apply([netlink::remove_link(&name)])?;
        }
        let Some((private_key, path_mtu)) = desired else { return Ok(()) };
        if link.is_none() {
            previous = Self::default();
            netlink.apply([netlink::add_wireguard(&name)])?;
            // A client of a node port may be on this node's loopback.
            fs::write(
                Path::new("/proc/sys/net/ipv4/conf").join(&name).join("route_localnet"),
                "1",
            )?;
        }
        let index = index_of(&name, &namespace_socket()?)?;
        let mtu = options.mtu.map_or(path_mtu, |mtu| mtu.min(path_mtu)) - OVERHEAD_BYTES;
        let resize = link.is_none_or(|link| link.mtu != mtu).then(|| netlink::set_mtu(&name, mtu));
        let link_up = link.is_some_and(|link| !link.is_up()).then(|| netlink::set_link_up(index));
        netlink.apply(resize.into_iter().chain(link_up))?;
        if *self != previous {
            self.configure(&Device::open(&name)?, &private_key, &previous)?;
        }
        let has_v6 = has_v6() && MTUS.contains(&mtu);
        let routes = |peer: Peer| {
            let pairs = peer.range.networks().flat_map(move |networks| {
                networks.into_iter().zip(range.gateway().host_prefixes(has_v6))
            });
            pairs.map(move |(network, (source, _))| netlink::add_host_route(index, network, source))
        };
        previous.peers.retain(|key, old| {
            self.peers.get(key) != Some(&*old)
                && self.peers.values().all(|peer| !peer.range.includes(old.range))
        });
        // The kernel may have removed some routes already.
        let _ = netlink.apply(previous.peers.into_values().flat_map(routes).map(netlink::undo));
        netlink.apply(
            self.peers.values().copied().flat_map(routes).filter(|route| snapshot.lacks(route)),
        )
    }

    /// Leaves unchanged peers alone, so that their sessions continue.
    fn configure(&self, device: &Device, private_key: &Key, previous: &Self) -> io::Result<()> {
        device.listen()?;
        device.set_private_key(private_key)?;
        for (key, peer) in &self.peers {
            let has_changed = previous.peers.get(key) != Some(peer);
            if has_changed {
                device.set_peer(key, *peer)?;
            }
            if has_changed || self.private_key != previous.private_key {
                device.start_handshake(key)?;
            }
        }
        let mut obsolete = device.peers()?.into_iter().filter(|key| !self.peers.contains_key(key));
        obsolete.try_for_each(|key| device.remove_peer(&key))
    }
}
