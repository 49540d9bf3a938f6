//! Egress rules by host name. A name stands for the addresses that the node's resolver returns to
//! that pod: the DNS process allows them before it forwards the response. A pod that may not reach
//! the internet cannot resolve other names outside the cluster, since a query carries data to the
//! name's servers.

use std::{
    borrow::Cow,
    collections::BTreeSet,
    fs::{self, File, TryLockError},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::unix::fs::MetadataExt,
    path::Path,
    process::Stdio,
    time::Duration,
};

use boss_node_host::pod_network::{Addresses, DOMAIN};
use boss_proto::{egress::Entry, ids::Uid};
use serde::{Deserialize, Serialize};
use simple_dns::{
    Name, Packet, PacketFlag,
    rdata::{OPT, RData},
};
use tokio::{io::AsyncWriteExt, process::Command};

use super::{
    dns_answers::{Destination, DnsAnswers},
    host, nftables,
    request::Policy,
    rules,
};

/// The directory with one file for each restricted pod, named by the pod's address.
pub(super) const DIRECTORY: &str = "hosts";

/// The names that a pod may connect to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hosts {
    /// The pod's IPv6 address, which is the source in rules for IPv6 targets.
    v6: Option<Ipv6Addr>,
    /// The names, each with a port or `None` for all ports.
    names: Vec<(String, Option<u16>)>,
    /// The names that the pod may not resolve.
    #[serde(default)]
    denied: Vec<String>,
    /// Whether the pod may resolve only these names.
    #[serde(default)]
    is_exclusive: bool,
    /// The pod's uid, which distinguishes it from an earlier pod with the same address.
    #[serde(default)]
    pub(super) uid: String,
    /// The search domains of the cluster, if the pod reaches only the Services that it lists.
    #[serde(default)]
    pub(super) cluster_domains: Vec<String>,
}

/// The context in which a query is matched against the egress list.
pub(super) struct Lookup<'a> {
    /// The search domains that the pod may have appended to a listed name.
    pub(super) domains: &'a [String],
    /// The earlier answers to the pod.
    pub(super) answers: &'a mut DnsAnswers,
    /// The monotonic time.
    pub(super) now: Duration,
}

impl Hosts {
    /// The rules of a pod that may resolve only cluster names.
    pub(super) const NONE: Self = Self {
        v6: None,
        names: Vec::new(),
        denied: Vec::new(),
        is_exclusive: true,
        uid: String::new(),
        cluster_domains: Vec::new(),
    };

    /// Returns `None` for a pod whose egress is not restricted by name.
    pub(super) fn from_policy(policy: &Policy) -> Option<Self> {
        let targets = policy.targets();
        let is_open =
            |target: &Entry| matches!(target, Entry::Internet | Entry::Network { bits: 0, .. });
        let is_exclusive = !targets.iter().any(is_open);
        let name = |target| match target {
            Entry::Host { name, port } => Some((name, port)),
            _ => None,
        };
        let names: Vec<_> = targets.into_iter().filter_map(name).collect();
        let denied: Vec<_> =
            policy.denied().into_iter().filter_map(name).map(|(name, _)| name).collect();
        let cluster_domains = if policy.excludes_cluster() {
            vec![format!("{}.{DOMAIN}", policy.namespace), DOMAIN.to_owned()]
        } else {
            Vec::new()
        };
        let is_needed = is_exclusive || !names.is_empty() || !denied.is_empty();
        is_needed.then_some(Self { names, denied, is_exclusive, cluster_domains, ..Self::NONE })
    }

    /// Reads the rules of the pod with this address.
    pub(super) fn read(dir: &Path, pod: IpAddr) -> io::Result<Option<Self>> {
        match fs::read(dir.join(DIRECTORY).join(pod.to_string())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(Some(serde_json::from_slice(&text?)?)),
        }
    }

    /// Like [`Hosts::read`], and locks the file. The agent waits for the lock when it replaces the
    /// rules, so that nothing is allowed by the old ones afterwards.
    pub(super) fn read_locked(dir: &Path, pod: IpAddr) -> io::Result<(Self, File)> {
        loop {
            let file = File::open(dir.join(DIRECTORY).join(pod.to_string()))?;
            match file.try_lock_shared() {
                Ok(()) if file.metadata()?.nlink() > 0 => {
                    return Ok((serde_json::from_str(&io::read_to_string(&file)?)?, file));
                }
                Err(TryLockError::Error(error)) => return Err(error),
                // The file has just been replaced.
                Ok(()) | Err(TryLockError::WouldBlock) => {}
            }
        }
    }

    /// Whether these rules allow every listed name that `earlier` allowed.
    pub(super) fn includes(&self, earlier: &Self) -> bool {
        let names = BTreeSet::from_iter(&self.names);
        self.denied == earlier.denied && earlier.names.iter().all(|name| names.contains(name))
    }

    pub(super) fn denies(&self, name: &str, domains: &[String]) -> bool {
        self.denied.iter().any(|pattern| is_match(pattern, name, domains))
    }

    /// Whether the deny list has the name that a DNS message asks for.
    pub(super) fn denies_question(&self, message: &[u8], domains: &[String]) -> bool {
        let name = || queried_name(&Packet::parse(message).ok()?);
        !self.denied.is_empty() && name().is_none_or(|name| self.denies(&name, domains))
    }

    /// The ports of the entries that match the name.
    pub(super) fn listed_ports(&self, name: &str, domains: &[String]) -> BTreeSet<Option<u16>> {
        let listed = self.names.iter().filter(|(pattern, _)| is_match(pattern, name, domains));
        listed.map(|(_, port)| *port).collect()
    }

    /// The names, without their ports.
    pub(super) fn names(&self) -> BTreeSet<String> {
        self.names.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn for_pod(self, uid: &Uid, addresses: Addresses) -> Self {
        Self { v6: Some(addresses.v6), uid: uid.to_string(), ..self }
    }

    /// The query to send to the host's resolvers, or `None` if it is not allowed. It is rebuilt,
    /// because further questions, records and options can carry data too.
    pub(super) fn query_for_upstream<'q>(
        &self,
        query: &'q [u8],
        lookup: &Lookup<'_>,
    ) -> Option<Cow<'q, [u8]>> {
        if self.denies_question(query, lookup.domains) {
            return None;
        }
        if !self.is_exclusive {
            return Some(query.into());
        }
        let parsed = Packet::parse(query).ok()?;
        if self.ports(&parsed, lookup).is_empty() {
            return None;
        }
        let mut sanitized = Packet::new_query(parsed.id());
        sanitized.set_flags(PacketFlag::RECURSION_DESIRED);
        sanitized.questions.extend(parsed.questions.first().cloned());
        *sanitized.opt_mut() = parsed.opt().map(|opt| OPT {
            opt_codes: Vec::new(),
            udp_packet_size: opt.udp_packet_size,
            version: 0,
            flags: 0,
        });
        sanitized.build_bytes_vec().ok().map(Cow::from)
    }

    /// The ports of the entries that match the packet's question.
    fn ports(&self, packet: &Packet<'_>, lookup: &Lookup<'_>) -> BTreeSet<Option<u16>> {
        let name = queried_name(packet).filter(|name| !self.denies(name, lookup.domains));
        let Some(name) = name else { return BTreeSet::new() };
        let mut ports = self.listed_ports(&name, lookup.domains);
        ports.extend(lookup.answers.alias_ports(&name, lookup.now));
        ports
    }

    /// Records an answer, and returns the destinations that it allows. Returns `None` if it is not
    /// for a listed host.
    pub(super) fn allow_resolved(
        &self,
        response: &[u8],
        lookup: &mut Lookup<'_>,
    ) -> Option<BTreeSet<Destination>> {
        let packet = Packet::parse(response).ok()?;
        let ports = Some(self.ports(&packet, lookup)).filter(|ports| !ports.is_empty())?;
        let mut allowed = BTreeSet::new();
        for record in &packet.answers {
            for port in ports.iter().copied() {
                if let RData::CNAME(target) = &record.rdata
                    && let Some(target) = normalize(&target.0)
                {
                    lookup.answers.add_alias(target, port, lookup.now);
                }
                let Some(address) = address_of(&record.rdata) else { continue };
                if lookup.answers.add_destination((address, port), lookup.now) {
                    allowed.insert((address, port));
                }
            }
        }
        Some(allowed)
    }

    /// Allows the pod to connect to the destinations. `table` is the nftables table with the rules.
    pub(super) async fn allow(
        &self,
        table: &str,
        pod: IpAddr,
        destinations: BTreeSet<Destination>,
    ) -> io::Result<()> {
        let allowed = destinations.into_iter().filter_map(|(address, port)| {
            let source = if address.is_ipv4() { pod } else { self.v6?.into() };
            Some(rules::allow_commands(table, source, address, port))
        });
        let text: String = allowed.collect();
        if text.is_empty() {
            return Ok(());
        }
        let mut command = Command::new("nft");
        command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut nft = command.spawn()?;
        if let Some(mut input) = nft.stdin.take() {
            input.write_all(text.as_bytes()).await?;
        }
        nft.wait().await.map(drop)
    }
}

/// Whether a name matches an entry. The pod's resolver may have appended a search domain.
fn is_match(pattern: &str, name: &str, domains: &[String]) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => name.ends_with(suffix),
        None => name.strip_prefix(pattern).is_some_and(|rest| {
            let is_search_domain = |domain: &str| domains.iter().any(|known| known == domain);
            rest.is_empty() || rest.strip_prefix('.').is_some_and(is_search_domain)
        }),
    }
}

pub(super) fn queried_name(packet: &Packet<'_>) -> Option<String> {
    normalize(&packet.questions.first()?.qname)
}

/// The address in an A or AAAA record.
pub(super) fn address_of(data: &RData<'_>) -> Option<IpAddr> {
    match data {
        RData::A(record) => Some(Ipv4Addr::from(record.address).into()),
        RData::AAAA(record) => Some(Ipv6Addr::from(record.address).into()),
        _ => None,
    }
}

/// Returns the name as egress lists spell it. Returns `None` if a label contains a dot: the name
/// would read like a listed one, but belong to another zone.
fn normalize(name: &Name<'_>) -> Option<String> {
    let has_dot = name.as_bytes().any(|label| label.contains(&b'.'));
    (!has_dot).then(|| name.to_string().trim_end_matches('.').to_ascii_lowercase())
}

/// Revokes the destinations that DNS answers allowed for an earlier pod with these addresses.
/// Blocks.
pub(super) fn revoke(table: &str, pod: Addresses) -> io::Result<()> {
    let pod_entries = list_allowed(table)?
        .into_iter()
        .filter(|(source_address, ..)| *source_address == pod.v4 || *source_address == pod.v6);
    let text: String = pod_entries
        .map(|(source_address, destination, port)| {
            rules::revoke_commands(table, source_address, destination, port)
        })
        .collect();
    if text.is_empty() { Ok(()) } else { host::load_ruleset(&text) }
}

/// The commands that restore, in a recreated table, all destinations that DNS answers have
/// allowed so far. Blocks.
pub(super) fn restore_commands(table: &str) -> String {
    // The table may be gone.
    let entries = list_allowed(table).unwrap_or_default().into_iter();
    entries
        .map(|(source_address, destination, port)| {
            rules::allow_commands(table, source_address, destination, port)
        })
        .collect()
}

/// Lists the allowed connections, each as the pod, the address and the port.
pub(super) fn list_allowed(table: &str) -> io::Result<Vec<(IpAddr, IpAddr, Option<u16>)>> {
    let mut elements = nftables::elements(table, "named")?;
    elements.extend(nftables::elements(table, "named_ports")?);
    let read = |element: nftables::Element| {
        let port = element.rest.first_chunk().copied().map(u16::from_be_bytes);
        (element.source, element.destination, port)
    };
    Ok(elements.into_iter().map(read).collect())
}

#[cfg(test)]
mod tests {
    use simple_dns::{CLASS, QCLASS, QTYPE, Question, ResourceRecord, TYPE, rdata::A};

    use super::*;

    #[test]
    fn a_response_allows_addresses_only_for_a_listed_name() {
        let response = |name: &str| {
            let name = Name::new(name).unwrap();
            let mut packet = Packet::new_reply(1);
            let kinds = (QTYPE::TYPE(TYPE::A), QCLASS::CLASS(CLASS::IN));
            packet.questions.push(Question::new(name.clone(), kinds.0, kinds.1, false));
            let rdata = RData::A(A { address: Ipv4Addr::new(192, 0, 2, 1).to_bits() });
            // The record is under another name, as after a CNAME.
            let alias = Name::new("alias.example").unwrap();
            packet.answers.push(ResourceRecord::new(alias, CLASS::IN, 60, rdata));
            packet.build_bytes_vec().unwrap()
        };
        let egress = ["db.example:5432", "web.example", "*.files.test", "10.0.0.0/8"];
        let egress = egress.map(str::to_owned).into();
        let hosts = Hosts::from_policy(&Policy { egress, ..Policy::default() }).unwrap();
        let address: IpAddr = Ipv4Addr::new(192, 0, 2, 1).into();
        let domains = ["corp.example".to_owned()];
        let allowed_by_response = |answer: &[u8]| {
            let answers = &mut DnsAnswers::default();
            let mut lookup = Lookup { domains: &domains, answers, now: Duration::ZERO };
            Vec::from_iter(hosts.allow_resolved(answer, &mut lookup).unwrap_or_default())
        };
        let allowed = |name: &str| allowed_by_response(&response(name));
        assert_eq!(
            allowed("web.example.corp.example"),
            [(address, None)],
            "a search domain of the host is accepted"
        );
        assert_eq!(allowed("web.example.elsewhere"), []);
        assert_eq!(allowed("DB.example"), [(address, Some(5_432))]);
        assert_eq!(allowed("web.example"), [(address, None)]);
        assert_eq!(allowed("a.EU.files.test"), [(address, None)]);
        for name in ["other.example", "files.test", "otherfiles.test", "a.files.test.example"] {
            assert_eq!(allowed(name), [], "{name}");
        }
        assert_eq!(allowed_by_response(b"nonsense"), []);
        assert_eq!(Hosts::from_policy(&Policy::default()), None);
    }
}
