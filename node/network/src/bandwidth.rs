//! Limits a pod's bandwidth with a token bucket filter on each end of its link. Blocks.

use std::{fs, io, sync::LazyLock};

use boss_proto::quantity::BitsPerSecond;
use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE};
use nix::libc::NETLINK_ROUTE;

use super::{
    host::{index_of, namespace_socket},
    manager::{Assignment, NetworkManager},
    netns,
    raw_netlink::{connect, encode_attribute, request},
};

/// Message and attribute types from linux/rtnetlink.h and linux/pkt_sched.h.
const NEW_QDISC: u16 = 36;
const KIND: u16 = 1;
const OPTIONS: u16 = 2;
const TBF_PARAMETERS: u16 = 1;
const TBF_RATE: u16 = 4;
const TBF_BURST: u16 = 6;
const ETHERNET: u8 = 1;
const HANDLE: u32 = 1 << 16;
const ROOT: u32 = u32::MAX;
/// The capacity in Mbit/s of a node whose devices report no speed, as in most virtual machines.
const DEFAULT_SPEED: u64 = 10_000;

/// The node's capacity: the speed of its fastest network device.
pub static CAPACITY: LazyLock<BitsPerSecond> = LazyLock::new(capacity);

fn capacity() -> BitsPerSecond {
    let links = fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    let devices = links.map(|link| link.path()).filter(|link| link.join("device").exists());
    let speeds = devices
        .filter_map(|link| fs::read_to_string(link.join("speed")).ok()?.trim().parse::<u64>().ok());
    BitsPerSecond(speeds.filter(|speed| *speed > 0).max().unwrap_or(DEFAULT_SPEED) * 1_000_000)
}

impl NetworkManager {
    /// Applies the pod's bandwidth limit, if it has one.
    pub(super) fn limit_bandwidth(&self, assignment: &Assignment) -> io::Result<()> {
        let Some(rate) = assignment.request.policy.bandwidth else { return Ok(()) };
        let pin = self.netns_path(assignment.number);
        set_queue(&netns::link_name(&self.name(), assignment.number), rate)
            .and_then(|()| netns::run_in(&pin, || set_queue(netns::POD_LINK_NAME, rate)))
            .map_err(|error| {
                io::Error::other(format!("cannot limit the bandwidth (needs sch_tbf): {error}"))
            })
    }
}

fn set_queue(link: &str, rate: u64) -> io::Result<()> {
    let narrow = |value: u64| u32::try_from(value).unwrap_or(u32::MAX).to_ne_bytes();
    // A burst of 20 ms and a queue of 100 ms. The queue must hold a few offloaded segments.
    let burst = (rate / 50).max(16 << 10);
    let queue = (rate / 10).clamp(128 << 10, 8 << 20);
    // The layout of `struct tc_tbf_qopt`.
    let mut parameters = [0_u8; 36];
    parameters[1] = ETHERNET;
    parameters[8..12].copy_from_slice(&narrow(rate));
    parameters[24..28].copy_from_slice(&narrow(queue));
    let options = [
        encode_attribute(TBF_PARAMETERS, &parameters),
        encode_attribute(TBF_RATE, &rate.to_ne_bytes()),
        encode_attribute(TBF_BURST, &narrow(burst)),
    ];
    let header = [0, index_of(link, &namespace_socket()?)?, HANDLE, ROOT, 0];
    let body = [
        header.map(u32::to_ne_bytes).concat(),
        encode_attribute(KIND, b"tbf\0"),
        encode_attribute(OPTIONS, &options.concat()),
    ];
    let flags = NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE;
    request(&connect(NETLINK_ROUTE)?, (NEW_QDISC, flags), &body.concat(), |_| {})
}
