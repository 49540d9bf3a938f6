//! The bounded log of the names and addresses that each pod has tried to reach. Blocks.
//!
//! A pod has two files of JSON lines: the DNS process appends to `UID.names`, and the agent to
//! `UID.connections`. A symbolic link from the pod's address to its uid tells both who has the address,
//! and since when.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
    time::UNIX_EPOCH,
};

use boss_base::clock::{Clock, SystemClock};
use boss_node_host::pod_network::Addresses;
use boss_proto::{ids::Uid, v1};
use serde::{Deserialize, Serialize};
use simple_dns::Packet;

use super::{
    Networks, ResolvedName,
    attempts::{self, Attempt},
    hosts,
    manager::{NetworkManager, remove_file},
};

pub(super) const DIRECTORY: &str = "egress";
const NAMES: &str = "names";
const CONNECTIONS: &str = "connections";
const DNS: &str = "DNS";
/// A file that exceeds this size is cut to half of it.
const FILE_BYTES_MAX: usize = 256 << 10;
/// Allows for the coarse clock of the kernel's timeouts.
const CLOCK_SLACK_MS: u64 = 50;

/// A connection, a DNS query, or one address of its answer.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) unix_ms: u64,
    allowed: bool,
    protocol: String,
    pub(super) name: String,
    pub(super) address: Option<IpAddr>,
    port: u16,
}

fn link(dir: &Path, pod: IpAddr) -> PathBuf {
    dir.join(DIRECTORY).join(Addresses::from_either(pod).v4.to_string())
}

fn file(dir: &Path, uid: impl AsRef<Path>, extension: &str) -> PathBuf {
    dir.join(DIRECTORY).join(uid).with_extension(extension)
}

/// Attributes the traffic of the address to this pod from now on.
pub(super) fn assign(dir: &Path, uid: &Uid, pod: Addresses) -> io::Result<()> {
    let link = link(dir, pod.v4.into());
    if fs::read_link(&link).is_ok_and(|owner| owner == Path::new(uid.as_str())) {
        return Ok(());
    }
    remove_file(&link)?;
    symlink(uid.as_str(), link)
}

/// Logs a DNS query with the addresses of its answer. Returns `None` if it could not be logged.
pub(super) fn log_query(dir: &Path, pod: IpAddr, message: &[u8], allowed: bool) -> Option<()> {
    let packet = Packet::parse(message).ok()?;
    let name = hosts::queried_name(&packet)?;
    // The pod chooses the bytes, and terminals show them.
    let name = name.replace(|character: char| !character.is_ascii_graphic(), "?");
    // A refused query is the pod's own message, so its answers mean nothing.
    let answers = packet.answers.iter().filter(|_| allowed);
    let mut addresses: Vec<_> =
        answers.map(|answer| hosts::address_of(&answer.rdata)).filter(Option::is_some).collect();
    if addresses.is_empty() {
        addresses.push(None);
    }
    let unix_ms = SystemClock.unix_millis();
    let record = |address| Record {
        unix_ms,
        allowed,
        protocol: DNS.to_owned(),
        name: name.clone(),
        address,
        port: 0,
    };
    let records: Vec<Record> = addresses.into_iter().map(record).collect();
    append(&file(dir, fs::read_link(link(dir, pod)).ok()?, NAMES), &records).ok()
}

/// Logs the answers that the pod's processes got before they were saved.
pub(super) fn add_answers(dir: &Path, uid: &Uid, answers: Vec<ResolvedName>) -> io::Result<()> {
    let record = |ResolvedName { name, address, unix_ms }| Record {
        unix_ms,
        allowed: true,
        protocol: DNS.to_owned(),
        name,
        address: Some(address),
        port: 0,
    };
    let records: Vec<Record> = answers.into_iter().map(record).collect();
    append(&file(dir, uid.as_str(), NAMES), &records)
}

/// Returns the pod's DNS queries, newest first.
pub(super) fn queries(dir: &Path, uid: &Uid) -> Vec<Record> {
    read(&file(dir, uid.as_str(), NAMES))
}

/// Returns a name that has resolved to `address` for the pod and that `accept` accepts. The proxy
/// calls this for each connection, so only the lines with that address are parsed.
pub(super) fn find_name(
    dir: &Path,
    pod: IpAddr,
    address: IpAddr,
    accept: impl Fn(&str) -> bool,
) -> Option<String> {
    let text = fs::read_to_string(file(dir, fs::read_link(link(dir, pod)).ok()?, NAMES)).ok()?;
    let quoted = format!("\"{address}\"");
    let lines = text.lines().rev().filter(|line| line.contains(quoted.as_str()));
    let mut records = lines.filter_map(|line| serde_json::from_str::<Record>(line).ok());
    Some(records.find(|record| record.address == Some(address) && accept(&record.name))?.name)
}

fn line(record: &Record) -> String {
    serde_json::to_string(record).expect("a record is serializable") + "\n"
}

fn append(path: &Path, records: &[Record]) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    file.write_all(records.iter().map(line).collect::<String>().as_bytes())?;
    if file.metadata()?.len() <= FILE_BYTES_MAX as u64 {
        return Ok(());
    }
    let mut kept = String::new();
    for record in read(path) {
        if kept.len() < FILE_BYTES_MAX / 2 {
            kept.push_str(&line(&record));
        }
    }
    let temporary = path.with_added_extension("new");
    fs::write(&temporary, kept)?;
    fs::rename(temporary, path)
}

fn read(path: &Path) -> Vec<Record> {
    let text = fs::read_to_string(path).unwrap_or_default();
    newest_first(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
}

/// Sorts the records, and keeps only the newest of those that differ only in time.
fn newest_first(mut records: Vec<Record>) -> Vec<Record> {
    records.sort_by_key(|record| std::cmp::Reverse(record.unix_ms));
    let mut seen = BTreeSet::new();
    records.retain(|record| seen.insert(Record { unix_ms: 0, ..record.clone() }));
    records
}

impl Networks {
    /// Returns the pod's log, oldest first.
    pub async fn egress_log(&self, uid: Uid) -> io::Result<Vec<v1::EgressLogEntry>> {
        let shared = Arc::clone(&self.0);
        let read = self.0.settings.tasks.run_blocking("egress log", move || {
            // The table is missing until a pod has a network.
            let _ = shared.log_connections();
            entries(&shared.dir, &uid)
        });
        read.await.map_err(io::Error::other)
    }
}

fn entries(dir: &Path, uid: &Uid) -> Vec<v1::EgressLogEntry> {
    let queries = queries(dir, uid);
    let names: BTreeMap<_, _> =
        queries.iter().rev().map(|query| (query.address, query.name.clone())).collect();
    let mut records = read(&file(dir, uid.as_str(), CONNECTIONS));
    for connection in &mut records {
        connection.name = names.get(&connection.address).cloned().unwrap_or_default();
    }
    records.extend(queries.into_iter().map(|query| Record { address: None, ..query }));
    let entry = |record: Record| {
        let mut entry = v1::EgressLogEntry {
            time: None,
            allowed: record.allowed,
            protocol: record.protocol,
            name: record.name,
            address: record.address.map(|address| address.to_string()).unwrap_or_default(),
            port: record.port.into(),
        };
        entry.time.get_or_insert_default().seconds = (record.unix_ms / 1_000).cast_signed();
        entry
    };
    newest_first(records).into_iter().rev().map(entry).collect()
}

impl NetworkManager {
    /// Logs the connections since the last call. Returns those blocked in the last five minutes.
    pub(super) fn log_connections(&self) -> io::Result<BTreeSet<Attempt>> {
        let mut logged_until = self.logged_until.lock().unwrap_or_else(PoisonError::into_inner);
        let started = SystemClock.unix_millis();
        let mut blocked = BTreeSet::new();
        let mut by_pod = BTreeMap::<IpAddr, Vec<Record>>::new();
        for allowed in [true, false] {
            let attempts = attempts::read(&self.name(), allowed)?;
            let now = SystemClock.unix_millis();
            for (attempt, age_ms) in attempts {
                let unix_ms = now.saturating_sub(age_ms);
                if unix_ms + CLOCK_SLACK_MS >= *logged_until {
                    by_pod.entry(attempt.pod).or_default().push(Record {
                        unix_ms,
                        allowed,
                        protocol: attempt.protocol.to_owned(),
                        name: String::new(),
                        address: Some(attempt.destination.ip()),
                        port: attempt.destination.port(),
                    });
                }
                blocked.extend((!allowed).then_some(attempt));
            }
        }
        for (pod, records) in by_pod {
            if let Err(error) = self.append_connections(pod, records) {
                tracing::debug!(%pod, %error, "cannot write the egress log");
            }
        }
        *logged_until = started;
        Ok(blocked)
    }

    fn append_connections(&self, pod: IpAddr, mut records: Vec<Record>) -> io::Result<()> {
        let link = link(&self.dir, pod);
        let uid = fs::read_link(&link)?;
        let assigned = fs::symlink_metadata(&link)?.modified()?.duration_since(UNIX_EPOCH);
        let assigned = assigned.unwrap_or_default().as_millis();
        // Older connections are those of the address's previous pod.
        records.retain(|record| u128::from(record.unix_ms + CLOCK_SLACK_MS) >= assigned);
        append(&file(&self.dir, uid, CONNECTIONS), &records)
    }

    /// Removes the logs of deleted pods. A failure is retried by the next call.
    pub(super) fn remove_unused_logs(&self) {
        let entries = fs::read_dir(self.dir.join(DIRECTORY)).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let uid = name.split('.').next().unwrap_or_default();
            let has_network = self.lock().assignments.contains_key(&Uid::from(uid));
            if !has_network && !self.settings.sandboxes.join(uid).exists() {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_drops_repetitions_and_then_its_oldest_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pod.names");
        let log = |unix_ms: u64, name: String| {
            let protocol = DNS.to_owned();
            append(
                &path,
                &[Record { unix_ms, allowed: true, protocol, name, address: None, port: 0 }],
            )
            .unwrap();
            assert!(fs::metadata(&path).unwrap().len() <= FILE_BYTES_MAX as u64);
        };
        log(0, "first".to_owned());
        (1..2_000).for_each(|time| log(time, "a".repeat(200)));
        assert_eq!(read(&path).len(), 2);
        (2_000..4_000).for_each(|time| log(time, format!("{time:0200}")));
        assert_eq!(read(&path)[0].unix_ms, 3_999);
        assert!(read(&path).iter().all(|record| record.unix_ms > 2_000));
    }
}
