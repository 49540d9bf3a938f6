//! Keeps an nftables table as it was written. The kernel counts the changes of the whole ruleset:
//! while that generation is unchanged, one netlink request shows that a table is intact. After a
//! change, the table is compared with a hash taken right after it was written. Blocks.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    io,
    net::IpAddr,
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use nix::libc::NETLINK_NETFILTER;

use super::{
    host,
    raw_netlink::{attribute, attributes, connect, decode_address, encode_attribute, request},
    rules,
};

/// Message and attribute types from linux/netfilter/nf_tables.h.
const GET_TABLE: u16 = 0x0a01;
const GET_CHAIN: u16 = 0x0a04;
const GET_RULE: u16 = 0x0a07;
const GET_ELEMENTS: u16 = 0x0a0d;
const GET_GENERATION: u16 = 0x0a10;
const GENERATION: u16 = 1;
/// The attribute with the table name, which is the same in tables, chains, rules and element lists.
const TABLE: u16 = 1;
const SET: u16 = 2;
const ELEMENTS: u16 = 3;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_EXPIRATION: u16 = 5;
const DATA_VALUE: u16 = 1;
/// The header before each message's attributes, for the family `inet`.
const INET: [u8; 4] = [1, 0, 0, 0];

/// One table of the family `inet`.
#[derive(Default)]
pub(super) struct Table {
    /// The last script written; empty before the first write.
    text: String,
    state: TableState,
}

/// The known state of the table in the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TableState {
    /// The table's contents are unknown, or differ from what was written.
    #[default]
    Damaged,
    /// A write has failed, or another program wrote at the same time.
    Unverified,
    Intact {
        generation: u32,
        hash: u64,
    },
}

/// The action that [`Table::ensure`] took.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Unchanged,
    Updated,
    /// The table was deleted and created again.
    Recreated,
}

impl Table {
    /// Whether the kernel has the table as it was last written. True if it was never written.
    pub(super) fn is_intact(&mut self, name: &str) -> bool {
        self.text.is_empty()
            || generation()
                .and_then(|current_generation| self.verify(name, current_generation))
                .unwrap_or(false)
    }

    /// Whether this agent has written the table.
    pub(super) fn is_written(&self) -> bool {
        !self.text.is_empty()
    }

    /// Loads `text` unless it is already in effect. A damaged table is deleted in the same
    /// transaction, including anything that others added; `restore` returns the commands that
    /// recreate what must survive that.
    pub(super) fn ensure(
        &mut self,
        name: &str,
        text: String,
        restore: impl FnOnce() -> String,
    ) -> io::Result<WriteOutcome> {
        self.ensure_with(name, text, "", restore)
    }

    /// Like [`Table::ensure`], and changes set elements with `commands` in the same transaction.
    pub(super) fn ensure_with(
        &mut self,
        name: &str,
        text: String,
        commands: &str,
        restore: impl FnOnce() -> String,
    ) -> io::Result<WriteOutcome> {
        let initial_generation = generation()?;
        if self.verify(name, initial_generation)? && text == self.text {
            if !commands.is_empty() {
                host::load_ruleset(commands)?;
            }
            return Ok(WriteOutcome::Unchanged);
        }
        let written = if self.state == TableState::Damaged {
            host::load_ruleset(&format!(
                "{}{text}{}{commands}",
                rules::removal_script(name),
                restore()
            ))?;
            if !self.text.is_empty() {
                tracing::warn!(
                    table = name,
                    "restored an nftables table that another program had changed"
                );
            }
            WriteOutcome::Recreated
        } else {
            self.state = TableState::Unverified;
            host::load_ruleset(&format!("{text}{commands}"))?;
            WriteOutcome::Updated
        };
        self.text = text;
        self.state = TableState::Unverified;
        let hash = hash(name)?;
        let generation = generation()?;
        if generation == initial_generation.wrapping_add(1) {
            self.state = TableState::Intact { generation, hash };
        }
        Ok(written)
    }

    fn verify(&mut self, name: &str, current_generation: u32) -> io::Result<bool> {
        let TableState::Intact { generation, hash: expected } = self.state else {
            return Ok(false);
        };
        let is_intact = generation == current_generation || hash(name)? == expected;
        self.state = if is_intact {
            TableState::Intact { generation: current_generation, hash: expected }
        } else {
            TableState::Damaged
        };
        Ok(is_intact)
    }
}

/// The ruleset's generation, which grows by one with each transaction on any table of this network
/// namespace.
pub(super) fn generation() -> io::Result<u32> {
    let mut generation = None;
    request(&connect(NETLINK_NETFILTER)?, (GET_GENERATION, NLM_F_ACK), &INET, |body| {
        generation =
            field(body, GENERATION).and_then(|id| id.try_into().ok()).map(u32::from_be_bytes);
    })?;
    generation.ok_or_else(|| io::Error::other("the kernel did not report the nftables generation"))
}

/// An element of a set whose key starts with two addresses.
pub(super) struct Element {
    pub(super) source: IpAddr,
    pub(super) destination: IpAddr,
    /// The other parts of the key, each padded to 4 bytes.
    pub(super) rest: Vec<u8>,
    pub(super) expires_in_ms: u64,
}

impl Element {
    fn parse(bytes: &[u8], address_bytes: usize) -> Option<Self> {
        let key = attribute(attribute(bytes, ELEMENT_KEY)?, DATA_VALUE)?;
        let (source, key) = key.split_at_checked(address_bytes)?;
        let (destination, rest) = key.split_at_checked(address_bytes)?;
        let expiration = attribute(bytes, ELEMENT_EXPIRATION)?;
        Some(Self {
            source: decode_address(source)?,
            destination: decode_address(destination)?,
            rest: rest.to_vec(),
            expires_in_ms: u64::from_be_bytes(expiration.try_into().ok()?),
        })
    }
}

/// Reads the elements with a timeout of the sets `NAME_v4` and `NAME_v6`. Much cheaper than running
/// `nft list`.
pub(super) fn elements(table: &str, name: &str) -> io::Result<Vec<Element>> {
    let socket = connect(NETLINK_NETFILTER)?;
    let mut elements = Vec::new();
    for (family, address_bytes) in [("v4", 4), ("v6", 16)] {
        let set = text_attribute(SET, &format!("{name}_{family}"));
        let query = [INET.to_vec(), text_attribute(TABLE, table), set].concat();
        request(&socket, (GET_ELEMENTS, NLM_F_DUMP), &query, |body| {
            let list = attributes(field(body, ELEMENTS).unwrap_or_default());
            elements.extend(list.filter_map(|(_, bytes)| Element::parse(bytes, address_bytes)));
        })?;
    }
    Ok(elements)
}

/// Hashes the table's flags, chains and rules. Anonymous sets cannot be changed, and the named ones
/// change in normal operation.
fn hash(table: &str) -> io::Result<u64> {
    let socket = connect(NETLINK_NETFILTER)?;
    let query = [INET.to_vec(), text_attribute(TABLE, table)].concat();
    let mut hasher = DefaultHasher::new();
    for kind in [GET_TABLE, GET_CHAIN, GET_RULE] {
        request(&socket, (kind, NLM_F_DUMP), &query, |body| {
            // The kernel filters only rule dumps by table name, so filter tables and chains here.
            if field(body, TABLE).and_then(|name| name.strip_suffix(b"\0"))
                == Some(table.as_bytes())
            {
                body.get(INET.len()..).hash(&mut hasher);
            }
        })?;
    }
    Ok(hasher.finish())
}

fn field(body: &[u8], kind: u16) -> Option<&[u8]> {
    attribute(body.get(INET.len()..)?, kind)
}

fn text_attribute(kind: u16, text: &str) -> Vec<u8> {
    encode_attribute(kind, format!("{text}\0").as_bytes())
}
