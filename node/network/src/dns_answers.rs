//! The DNS server's record of its answers to pods with an egress list, and of their expiry. Pure.

use std::{collections::HashMap, hash::Hash, net::IpAddr, time::Duration};

use super::rules::ALLOWED_SECONDS;

/// The longest TTL that a pod gets for a host in its egress list. The cached answer must expire
/// before the firewall entry that allows the address.
const TTL_MAX: u32 = ALLOWED_SECONDS / 2;
/// The maximum number of CNAME targets per pod.
const ALIASES_MAX: usize = 4_096;
/// The maximum number of destinations per pod. Each takes kernel memory, and nothing else limits
/// a wildcard entry.
const DESTINATIONS_MAX: usize = 16_384;
const HEADER_BYTES: usize = 12;

/// An address, with a port or for all ports.
pub(super) type Destination = (IpAddr, Option<u16>);

/// The DNS answers that one pod has received.
#[derive(Default)]
pub(super) struct DnsAnswers {
    /// The targets of CNAME records, with the ports of the entries that led to them.
    aliases: ExpiringSet<(String, Option<u16>), ALIASES_MAX>,
    destinations: ExpiringSet<Destination, DESTINATIONS_MAX>,
}

impl DnsAnswers {
    /// Returns the ports that the pod may use on a CNAME target.
    pub(super) fn alias_ports(&self, name: &str, now: Duration) -> Vec<Option<u16>> {
        let aliases = self.aliases.0.iter();
        let valid = aliases.filter(|((alias, _), expiry)| alias == name && **expiry > now);
        valid.map(|((_, port), _)| *port).collect()
    }

    /// Lets the pod query a CNAME target directly. Caching resolvers do so when the target's
    /// records expire before the CNAME record.
    pub(super) fn add_alias(&mut self, name: String, port: Option<u16>, now: Duration) {
        self.aliases.insert((name, port), now);
    }

    /// Counts a destination. Returns `false` if the pod has too many.
    pub(super) fn add_destination(&mut self, destination: Destination, now: Duration) -> bool {
        self.destinations.insert(destination, now)
    }
}

/// At most `MAX` keys, each with its expiry time.
struct ExpiringSet<K, const MAX: usize>(HashMap<K, Duration>, Duration);

impl<K, const MAX: usize> Default for ExpiringSet<K, MAX> {
    fn default() -> Self {
        Self(HashMap::new(), Duration::ZERO)
    }
}

impl<K: Eq + Hash, const MAX: usize> ExpiringSet<K, MAX> {
    /// Adds or renews the key. Returns `false` if there is no room.
    fn insert(&mut self, key: K, now: Duration) -> bool {
        let Self(keys, next_sweep) = self;
        if now >= *next_sweep {
            keys.retain(|_, expiry| *expiry > now);
            *next_sweep = now + Duration::from_secs(60);
        }
        let has_room = keys.len() < MAX || keys.contains_key(&key);
        if has_room {
            keys.insert(key, now + Duration::from_secs(ALLOWED_SECONDS.into()));
        }
        has_room
    }
}

/// Lowers the TTLs of the answer section to [`TTL_MAX`]. Returns `None` for a malformed message.
///
/// The message is changed in place, because encoding it again could make it too long for UDP.
pub(super) fn cap_ttls(message: &mut [u8]) -> Option<()> {
    let mut offset = HEADER_BYTES;
    for _ in 0..read_u16(message, 4)? {
        // The type and the class follow the name.
        offset = end_of_name(message, offset)? + 4;
    }
    for _ in 0..read_u16(message, 6)? {
        offset = end_of_name(message, offset)? + 4;
        let ttl = message.get_mut(offset..)?.first_chunk_mut::<4>()?;
        *ttl = u32::from_be_bytes(*ttl).min(TTL_MAX).to_be_bytes();
        offset += 6 + read_u16(message, offset + 4)?;
    }
    Some(())
}

fn read_u16(message: &[u8], offset: usize) -> Option<usize> {
    Some(u16::from_be_bytes(*message.get(offset..)?.first_chunk()?).into())
}

fn end_of_name(message: &[u8], mut offset: usize) -> Option<usize> {
    loop {
        match *message.get(offset)? {
            0 => return Some(offset + 1),
            // A compression pointer ends the name.
            0xc0.. => return Some(offset + 2),
            length => offset += 1 + usize::from(length),
        }
    }
}

#[cfg(test)]
mod tests {
    use simple_dns::{
        CLASS, Name, Packet, Question, ResourceRecord, TYPE,
        rdata::{A, RData},
    };

    use super::*;

    #[test]
    fn long_ttls_are_lowered_and_truncated_messages_do_not_panic() {
        let name = Name::new("db.example").unwrap();
        let mut packet = Packet::new_reply(1);
        packet.questions.push(Question::new(name.clone(), TYPE::A.into(), CLASS::IN.into(), false));
        for ttl in [86_400, 60, u32::MAX] {
            let data = RData::A(A { address: 1 });
            packet.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, ttl, data));
        }
        let mut message = packet.build_bytes_vec_compressed().unwrap();
        for length in 0..message.len() - 4 {
            assert_eq!(cap_ttls(&mut message.clone()[..length]), None);
        }
        cap_ttls(&mut message).unwrap();
        let records = Packet::parse(&message).unwrap().answers;
        let ttls: Vec<u32> = records.iter().map(|record| record.ttl).collect();
        assert_eq!(ttls, [TTL_MAX, 60, TTL_MAX]);
    }

    #[test]
    fn a_full_set_renews_its_keys_and_takes_new_ones_after_they_expire() {
        let mut set = ExpiringSet::<u8, 1>::default();
        let lifetime = Duration::from_secs(ALLOWED_SECONDS.into());
        assert!(set.insert(1, Duration::ZERO));
        assert!(set.insert(1, lifetime / 2));
        assert!(!set.insert(2, lifetime));
        assert!(set.insert(2, lifetime * 2));
    }
}
