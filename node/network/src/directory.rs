//! The cluster's DNS records, such as `web.default.svc.cluster.local`. The agent builds them from
//! the services and writes them to a file, which the DNS process reads. Pure, except for that file.

use std::{
    collections::BTreeMap,
    fs, io,
    net::Ipv4Addr,
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
};

use boss_node_host::pod_network::DOMAIN;
use boss_proto::{
    prefix::SERVICES,
    v1::{Endpoint, Service},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE,
    rdata::{A, OPT, RData, SOA, SRV},
};

/// The cluster's zone. Queries for names in it are never forwarded.
pub(super) const ZONE: &str = "cluster.local";
/// The zone of reverse lookups.
const REVERSE_ZONE: &str = "in-addr.arpa";
/// The file with the records, in the network state directory.
const FILE: &str = "services.json";
/// The TTL in seconds, which is short because pods come and go.
const TTL: u32 = 5;
/// The UDP response size limit for a client without EDNS.
const ANSWER_BYTES_MIN: usize = 512;
/// The advertised EDNS size, which passes every network unfragmented.
const ANSWER_BYTES_MAX: u16 = 1_232;

/// The services, by `NAME.NAMESPACE`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory(BTreeMap<String, Entry>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// The cluster IP; `None` for a headless service.
    address: Option<Ipv4Addr>,
    /// The target of an ExternalName service.
    alias: Option<String>,
    ports: Vec<Port>,
    pods: Vec<Pod>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Port {
    name: String,
    is_udp: bool,
    number: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Pod {
    /// The pod's label below the service's name.
    name: String,
    address: Ipv4Addr,
    /// The pod's port for each port of the service, in order; 0 for none.
    ports: Vec<u16>,
}

/// The result of looking up a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The name is outside the cluster: forward the query upstream.
    Forward,
    /// The encoded response.
    Response(Vec<u8>),
    /// The name is an alias: resolve this name instead.
    Alias(String),
}

/// The records of a cluster name.
enum Records {
    Unknown,
    Alias(String),
    /// The names of an address, for a reverse lookup.
    Names(Vec<String>),
    Known {
        addresses: Vec<Ipv4Addr>,
        srv_targets: Vec<(u16, String)>,
    },
}

impl Directory {
    pub(super) fn from_services(services: &[Arc<Service>]) -> Self {
        let entry = |service: &Arc<Service>| {
            let metadata = service.metadata.as_ref()?;
            let name = format!("{}.{}", metadata.name, metadata.namespace);
            Some((name, Entry::from_service(service)))
        };
        Self(services.iter().filter_map(entry).collect())
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let text = serde_json::to_vec(self)?;
        boss_base::files::write_atomic(&dir.join(FILE), &text, boss_base::files::PRIVATE)
    }

    /// Resolves a query. Over TCP (`is_tcp`) the response is not truncated to the UDP size.
    pub(super) fn resolve(&self, question: &[u8], is_tcp: bool) -> Resolution {
        let Ok(query) = Packet::parse(question) else { return Resolution::Forward };
        let Some(first_question) = query.questions.first() else { return Resolution::Forward };
        let name = first_question.qname.to_string().trim_end_matches('.').to_ascii_lowercase();
        let (zone, records) = match strip_domain(&name, ZONE) {
            Some(relative_name) => (ZONE, Some(self.find(relative_name))),
            None => (REVERSE_ZONE, reversed_address(&name).and_then(|it| self.reverse(it))),
        };
        let records = match records {
            None => return Resolution::Forward,
            Some(Records::Alias(target)) => return Resolution::Alias(target),
            Some(records) => records,
        };
        let mut reply = reply_to(&query);
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
        match records {
            Records::Known { addresses, srv_targets: targets } => {
                add_answers(&mut reply, first_question.qtype, &name, &addresses, &targets);
            }
            Records::Names(names) => {
                let is_ptr_query =
                    matches!(first_question.qtype, QTYPE::TYPE(TYPE::PTR) | QTYPE::ANY);
                let names = names
                    .iter()
                    .filter(|_| is_ptr_query)
                    .filter_map(|target| Name::new(target).ok());
                let data = names.map(|target| RData::PTR(target.into_owned().into()));
                reply.answers.extend(data.map(|data| record(&name, data)));
            }
            Records::Unknown | Records::Alias(_) => *reply.rcode_mut() = RCODE::NameError,
        }
        if reply.answers.is_empty() {
            reply.name_servers.push(record(zone, soa_record()));
        }
        let size_max = response_bytes_max(&query, is_tcp);
        encode_truncated(reply, size_max).map_or(Resolution::Forward, Resolution::Response)
    }

    /// The names of an address; `None` for an address outside the cluster.
    fn reverse(&self, address: Ipv4Addr) -> Option<Records> {
        let mut names = Vec::new();
        for (service, entry) in &self.0 {
            if entry.address == Some(address) {
                names.push(format!("{service}.{DOMAIN}"));
            }
            let pods = entry.pods.iter().filter(|pod| pod.address == address);
            names.extend(pods.map(|pod| format!("{}.{service}.{DOMAIN}", pod.name)));
        }
        if names.is_empty() {
            SERVICES.contains(address).then_some(Records::Unknown)
        } else {
            Some(Records::Names(names))
        }
    }

    /// Looks up the labels in front of the zone.
    fn find(&self, relative_name: &str) -> Records {
        let empty = || Records::Known { addresses: Vec::new(), srv_targets: Vec::new() };
        if let Some(name) = strip_domain(relative_name, "pod") {
            let Some((address, namespace)) = name.split_once('.') else { return empty() };
            return match address.replace('-', ".").parse::<Ipv4Addr>() {
                Ok(address) if !namespace.contains('.') => {
                    Records::Known { addresses: vec![address], srv_targets: Vec::new() }
                }
                _ => Records::Unknown,
            };
        }
        // A name with names below it exists, although it has no records itself.
        let Some(name) = strip_domain(relative_name, "svc") else {
            return if relative_name.is_empty() { empty() } else { Records::Unknown };
        };
        let mut labels: Vec<&str> = name.split('.').filter(|label| !label.is_empty()).collect();
        let (Some(namespace), service) = (labels.pop(), labels.pop()) else { return empty() };
        let Some(service) = service else {
            let suffix = format!(".{namespace}");
            let exists = self.0.keys().any(|key| key.ends_with(&suffix));
            return if exists { empty() } else { Records::Unknown };
        };
        let Some(entry) = self.0.get(&format!("{service}.{namespace}")) else {
            return Records::Unknown;
        };
        entry.find(&labels, &format!("{service}.{namespace}.{DOMAIN}"))
    }
}

impl Entry {
    fn from_service(service: &Service) -> Self {
        let spec = service.spec.clone().unwrap_or_default();
        let endpoints = service.status.as_ref().map_or(&[][..], |status| &status.endpoints);
        let port = |port: &boss_proto::v1::ServicePort| Port {
            name: port.name.clone(),
            is_udp: port.protocol == "UDP",
            number: u16::try_from(port.port).unwrap_or_default(),
        };
        let pod = |endpoint: &Endpoint| {
            let address: Ipv4Addr = endpoint.ip.parse().ok()?;
            let name = match endpoint.hostname.as_str() {
                "" => address.to_string().replace('.', "-"),
                hostname => hostname.to_owned(),
            };
            let ports = endpoint.ports.iter().map(|port| u16::try_from(*port).unwrap_or_default());
            Some(Pod { name, address, ports: ports.collect() })
        };
        let has_hostname =
            |endpoint: &&Endpoint| spec.cluster_ip == "None" || !endpoint.hostname.is_empty();
        Self {
            address: spec.cluster_ip.parse().ok(),
            alias: (spec.r#type == "ExternalName")
                .then(|| spec.external_name.trim_end_matches('.').to_ascii_lowercase()),
            ports: spec.ports.iter().map(port).collect(),
            // For a service with a cluster IP, only pods with a host name need records.
            pods: endpoints.iter().filter(has_hostname).filter_map(pod).collect(),
        }
    }

    /// Looks up the labels below the service with the given fully qualified name.
    fn find(&self, labels: &[&str], fqdn: &str) -> Records {
        if let (Some(alias), []) = (&self.alias, labels) {
            return Records::Alias(alias.clone());
        }
        match labels {
            [] => {
                let pods = self.pods.iter().map(|pod| pod.address);
                let addresses =
                    self.address.map_or_else(|| pods.collect(), |cluster_ip| vec![cluster_ip]);
                let targets = (0..self.ports.len()).flat_map(|index| self.srv_targets(index, fqdn));
                Records::Known { addresses, srv_targets: targets.collect() }
            }
            [port, protocol] if port.starts_with('_') => {
                let is_match = |candidate: &Port| {
                    let protocol_label = if candidate.is_udp { "_udp" } else { "_tcp" };
                    port.strip_prefix('_') == Some(&candidate.name) && *protocol == protocol_label
                };
                match self.ports.iter().position(is_match) {
                    Some(index) => Records::Known {
                        addresses: Vec::new(),
                        srv_targets: self.srv_targets(index, fqdn),
                    },
                    None => Records::Unknown,
                }
            }
            [name] => {
                let pods: Vec<&Pod> = self.pods.iter().filter(|pod| pod.name == *name).collect();
                if pods.is_empty() {
                    Records::Unknown
                } else {
                    Records::Known {
                        addresses: pods.iter().map(|pod| pod.address).collect(),
                        srv_targets: Vec::new(),
                    }
                }
            }
            _ => Records::Unknown,
        }
    }

    /// The SRV targets of a port: the service itself, or each pod of a headless service.
    fn srv_targets(&self, index: usize, fqdn: &str) -> Vec<(u16, String)> {
        if self.address.is_some() {
            return self
                .ports
                .get(index)
                .map(|port| (port.number, fqdn.to_owned()))
                .into_iter()
                .collect();
        }
        let target = |pod: &Pod| {
            let port = pod.ports.get(index).filter(|port| **port != 0)?;
            Some((*port, format!("{}.{fqdn}", pod.name)))
        };
        self.pods.iter().filter_map(target).collect()
    }
}

/// Builds the response for an alias: a CNAME record, followed by the records in the response for
/// its target.
pub(super) fn alias_response(question: &[u8], alias: &str, response: &[u8]) -> Option<Vec<u8>> {
    let query = Packet::parse(question).ok()?;
    let upstream = Packet::parse(response).ok()?;
    let name = query.questions.first()?.qname.to_string();
    let mut reply = reply_to(&query);
    *reply.rcode_mut() = upstream.rcode();
    if upstream.has_flags(PacketFlag::TRUNCATION) {
        reply.set_flags(PacketFlag::TRUNCATION);
    }
    let target = Name::new(alias).ok()?.into_owned();
    reply.answers.push(record(name.trim_end_matches('.'), RData::CNAME(target.into())));
    reply.answers.extend(upstream.answers.into_iter().map(ResourceRecord::into_owned));
    reply.build_bytes_vec_compressed().ok()
}

/// Builds the response for a name that has these addresses and no other records.
pub(super) fn address_response(
    query: &Packet<'_>,
    addresses: &[Ipv4Addr],
    is_tcp: bool,
) -> Option<Vec<u8>> {
    let question = query.questions.first()?;
    let mut reply = reply_to(query);
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    add_answers(&mut reply, question.qtype, ZONE, addresses, &[]);
    // The name is copied, because it need not be a valid host name.
    for answer in &mut reply.answers {
        answer.name = question.qname.clone().into_owned();
    }
    encode_truncated(reply, response_bytes_max(query, is_tcp))
}

/// Returns the address that a reverse lookup asks for.
pub(super) fn reversed_address(name: &str) -> Option<Ipv4Addr> {
    let octets: Ipv4Addr = strip_domain(name, REVERSE_ZONE)?.parse().ok()?;
    Some(Ipv4Addr::from_bits(octets.to_bits().swap_bytes()))
}

/// Builds the response to a reverse lookup of an address that has this name.
pub(super) fn name_response(query: &Packet<'_>, name: &str, is_tcp: bool) -> Option<Vec<u8>> {
    let question = query.questions.first()?;
    let mut reply = reply_to(query);
    reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER);
    if matches!(question.qtype, QTYPE::TYPE(TYPE::PTR) | QTYPE::ANY) {
        let data = RData::PTR(Name::new_unchecked(name).into_owned().into());
        reply.answers.push(record(&question.qname.to_string(), data));
    }
    encode_truncated(reply, response_bytes_max(query, is_tcp))
}

fn response_bytes_max(query: &Packet<'_>, is_tcp: bool) -> usize {
    match (is_tcp, query.opt()) {
        (true, _) => usize::from(u16::MAX),
        (false, Some(opt)) => usize::from(opt.udp_packet_size).max(ANSWER_BYTES_MIN),
        (false, None) => ANSWER_BYTES_MIN,
    }
}

/// Builds a response with only this error code; `None` if the message is not a query.
pub(super) fn error_response(query: &[u8], code: RCODE) -> Option<Vec<u8>> {
    let parsed =
        Packet::parse(query).ok().filter(|packet| !packet.has_flags(PacketFlag::RESPONSE))?;
    let mut reply = reply_to(&parsed);
    *reply.rcode_mut() = code;
    reply.build_bytes_vec_compressed().ok()
}

/// Rewrites a query to ask for another name.
pub(super) fn with_name(question: &[u8], name: &str) -> Option<Vec<u8>> {
    let mut query = Packet::parse(question).ok()?;
    query.questions.first_mut()?.qname = Name::new(name).ok()?;
    query.build_bytes_vec().ok()
}

fn reply_to<'a>(query: &Packet<'_>) -> Packet<'a> {
    let mut reply = Packet::new_reply(query.id());
    reply.questions =
        query.questions.iter().cloned().map(|question| question.into_owned()).collect();
    reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
    if query.has_flags(PacketFlag::RECURSION_DESIRED) {
        reply.set_flags(PacketFlag::RECURSION_DESIRED);
    }
    if query.opt().is_some() {
        let opt =
            OPT { opt_codes: Vec::new(), udp_packet_size: ANSWER_BYTES_MAX, version: 0, flags: 0 };
        *reply.opt_mut() = Some(opt);
    }
    reply
}

fn add_answers(
    reply: &mut Packet<'_>,
    kind: QTYPE,
    name: &str,
    addresses: &[Ipv4Addr],
    srv_targets: &[(u16, String)],
) {
    let is_requested = |record_type: TYPE| kind == QTYPE::TYPE(record_type) || kind == QTYPE::ANY;
    if is_requested(TYPE::A) {
        // Rotate the addresses by query id, since most clients use the first one.
        let first = usize::from(reply.id()) % addresses.len().max(1);
        let rotated = addresses[first..].iter().chain(&addresses[..first]);
        let data = rotated.map(|address| RData::A(A { address: address.to_bits() }));
        reply.answers.extend(data.map(|data| record(name, data)));
    }
    if is_requested(TYPE::SRV) {
        let srv_record = |(port, target): &(u16, String)| {
            let target = Name::new(target).ok()?.into_owned();
            let srv = SRV { priority: 0, weight: 100, port: *port, target };
            Some(record(name, RData::SRV(srv)))
        };
        reply.answers.extend(srv_targets.iter().filter_map(srv_record));
    }
}

/// Encodes the packet with as many answers as fit. If some are dropped, it sets the truncation
/// flag, so that the client retries over TCP.
fn encode_truncated(mut reply: Packet<'_>, size_max: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = reply.build_bytes_vec_compressed().ok()?;
        if bytes.len() <= size_max || reply.answers.is_empty() {
            return Some(bytes);
        }
        reply.set_flags(PacketFlag::TRUNCATION);
        reply.answers.truncate(reply.answers.len() / 2);
    }
}

fn record<'a>(name: &str, data: RData<'a>) -> ResourceRecord<'a> {
    // Names from queries and the cluster's own are valid, so the fallback is never used.
    let name = Name::new(name).map_or_else(|_| Name::new_unchecked(ZONE), Name::into_owned);
    ResourceRecord::new(name, CLASS::IN, TTL, data)
}

/// The SOA record, which tells resolvers how long to cache a negative response.
fn soa_record<'a>() -> RData<'a> {
    RData::SOA(SOA {
        mname: Name::new_unchecked("ns.cluster.local"),
        rname: Name::new_unchecked("hostmaster.cluster.local"),
        serial: 1,
        refresh: 7_200,
        retry: 1_800,
        expire: 86_400,
        minimum: TTL,
    })
}

/// The part of `name` in front of `domain`; `None` for a name outside it.
pub(super) fn strip_domain<'a>(name: &'a str, domain: &str) -> Option<&'a str> {
    let prefix = name.strip_suffix(domain)?;
    if prefix.is_empty() { Some(prefix) } else { prefix.strip_suffix('.') }
}

/// Reads records from a file, and caches them until the file changes.
#[derive(Default)]
pub(super) struct Reader<T = Directory>(Mutex<(Option<Version>, Arc<T>)>);

/// The file's inode and modification time.
type Version = (u64, i64, i64);

impl Reader {
    pub(super) fn current(&self, dir: &Path) -> Arc<Directory> {
        self.read(&dir.join(FILE))
    }
}

impl<T: DeserializeOwned> Reader<T> {
    pub(super) fn read(&self, path: &Path) -> Arc<T> {
        let mut cached = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Ok(metadata) = fs::metadata(path) else { return Arc::clone(&cached.1) };
        // Each version is a new file, since it is replaced atomically.
        let version = Some((metadata.ino(), metadata.mtime(), metadata.mtime_nsec()));
        if cached.0 != version
            && let Some(directory) =
                fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
        {
            *cached = (version, Arc::new(directory));
        }
        Arc::clone(&cached.1)
    }
}

#[cfg(test)]
mod tests;
