//! The addresses that the node's DNS server has given to a pod that uses the proxy. A second lookup
//! could not confirm them, because many hosts answer differently each time.

use std::{
    fs::{self, File},
    io::{self, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
};

use simple_dns::{Packet, rdata::RData};

use super::config::{self, DIRECTORY};

/// The size at which a pod's file is rotated. One earlier file is kept.
const FILE_BYTES_MAX: usize = 32 << 10;

fn paths(dir: &Path, pod: Ipv4Addr) -> [PathBuf; 2] {
    ["answers", "old-answers"].map(|name| dir.join(DIRECTORY).join(format!("{pod}-{name}")))
}

/// Records a DNS response before the pod gets it.
pub(in crate::network) fn record(dir: &Path, client: IpAddr, response: &[u8]) {
    if let IpAddr::V4(pod) = client
        && config::path(dir, pod).exists()
    {
        // Without the record, the proxy looks the name up itself.
        let _ = append(&paths(dir, pod), &lines(response).unwrap_or_default());
    }
}

fn lines(response: &[u8]) -> Option<Vec<String>> {
    let packet = Packet::parse(response).ok()?;
    let name = packet.questions.first()?.qname.to_string().to_ascii_lowercase();
    // The pod chooses the name, which goes into this file and into CONNECT requests.
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return None;
    }
    let addresses = packet.answers.iter().filter_map(|record| match &record.rdata {
        RData::A(data) => Some(IpAddr::from(Ipv4Addr::from_bits(data.address))),
        RData::AAAA(data) => Some(IpAddr::from(Ipv6Addr::from_bits(data.address))),
        _ => None,
    });
    Some(addresses.map(|address| format!("{address} {name}")).collect())
}

fn append([current, old]: &[PathBuf; 2], lines: &[String]) -> io::Result<()> {
    let known = fs::read_to_string(current).unwrap_or_default();
    if lines.iter().all(|line| known.lines().any(|known| known == line.as_str())) {
        return Ok(());
    }
    if known.len() > FILE_BYTES_MAX {
        fs::rename(current, old)?;
    }
    let mut file = File::options().create(true).append(true).open(current)?;
    file.write_all(format!("{}\n", lines.join("\n")).as_bytes())
}

/// Returns the names that resolved to `address` for a pod, newest first.
pub(super) fn names_of(dir: &Path, pod: Ipv4Addr, address: IpAddr) -> Vec<String> {
    let prefix = format!("{address} ");
    let texts = paths(dir, pod).map(|path| fs::read_to_string(path).unwrap_or_default());
    let lines = texts.iter().flat_map(|text| text.lines().rev());
    lines.filter_map(|line| line.strip_prefix(prefix.as_str())).map(str::to_owned).collect()
}
