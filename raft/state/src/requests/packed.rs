//! Compact storage for older effects, in immutable blocks. There can be half a million of them, and
//! they are rarely looked up.

use std::{borrow::Borrow, collections::HashMap, sync::Arc};

use ahash::RandomState;
use boss_proto::ids::Revision;
use bytes::Buf;
use prost::encoding::{decode_varint, encode_varint};
use uuid::Uuid;

use super::{Effect, EffectKind, RequestKey, filter::Filter};
use crate::digest::Digest;

/// The number of effects in a block.
pub(super) const BLOCK_LEN: usize = 4_096;

const KEY_LEN: usize = 16;
/// A flag bit stored with the effect's kind: the uid is a UUID, encoded as sixteen bytes.
const HAS_UUID: u64 = 1 << 4;

/// A run of consecutive effects.
#[derive(Debug)]
struct Block {
    /// The encoded effects, oldest first, each as [`Writer::effect`] writes it.
    effects: Box<[u8]>,
    /// The offset of each effect, ordered by request id.
    by_key: Box<[u32]>,
    keys: Filter,
    /// The path prefixes of the objects, up to the name: one for each kind and namespace.
    prefixes: Box<[Box<str>]>,
    start: DeltaBase,
    last: Revision,
}

/// The base for a block's delta-encoded numbers: the values of its first effect.
#[derive(Debug, Clone, Copy)]
struct DeltaBase {
    revision: Revision,
    time_ms: u64,
}

/// The decoded numeric fields of an effect in a block.
struct EffectHeader<'a> {
    key: RequestKey,
    revision: Revision,
    time_ms: u64,
    kind: u64,
    /// The bytes that follow the numbers.
    rest: &'a [u8],
}

impl Block {
    /// Packs at least one effect. The effects must be in revision order.
    fn new<E: Borrow<Effect>>(effects: &[(RequestKey, E)]) -> Self {
        let first = effects[0].1.borrow();
        let last = effects[effects.len() - 1].1.borrow();
        let start = DeltaBase { revision: first.revision, time_ms: first.time_ms };
        let bytes = Vec::with_capacity(effects.len() * 64);
        let mut writer =
            Writer { start, prefixes: Vec::new(), prefix_indexes: HashMap::default(), bytes };
        let mut by_key: Vec<(RequestKey, u32)> = Vec::with_capacity(effects.len());
        for (key, effect) in effects {
            let offset = u32::try_from(writer.bytes.len()).expect("a block is far below 4 GiB");
            by_key.push((*key, offset));
            writer.effect(*key, effect.borrow());
        }
        by_key.sort_unstable();
        Self {
            effects: writer.bytes.into(),
            by_key: by_key.iter().map(|(_, offset)| *offset).collect(),
            keys: Filter::new(effects.iter().map(|(key, _)| *key)),
            prefixes: writer.prefixes.into(),
            start,
            last: last.revision,
        }
    }

    /// The newest effect of an id.
    fn find(&self, key: RequestKey) -> Option<Effect> {
        if !self.keys.may_contain(key) {
            return None;
        }
        let end = self.by_key.partition_point(|offset| self.key_at(*offset as usize) <= key);
        let offset = self.by_key[end.checked_sub(1)?] as usize;
        (self.key_at(offset) == key).then(|| self.decode_at(offset).1)
    }

    fn key_at(&self, offset: usize) -> RequestKey {
        RequestKey::from_bytes(&self.effects[offset..offset + KEY_LEN])
            .expect("the slice has the length of a key")
    }

    fn read_header(&self, offset: usize) -> EffectHeader<'_> {
        let mut rest = &self.effects[offset + KEY_LEN..];
        let revision = number(&mut rest);
        let time_ms = number(&mut rest);
        let kind = number(&mut rest);
        let DeltaBase { revision: Revision(first), time_ms: first_ms } = self.start;
        let revision = Revision(first.wrapping_add(revision));
        EffectHeader {
            key: self.key_at(offset),
            revision,
            time_ms: first_ms.wrapping_add(time_ms),
            kind,
            rest,
        }
    }

    /// Decodes the effect at this offset, and returns the offset of the next one.
    fn decode_at(&self, offset: usize) -> (RequestKey, Effect, usize) {
        let EffectHeader { key, revision, time_ms, kind, mut rest } = self.read_header(offset);
        let prefix = &self.prefixes
            [usize::try_from(number(&mut rest)).expect("the prefix index fits in usize")];
        let name = text(&mut rest);
        let uuid =
            (kind & HAS_UUID != 0).then(|| Uuid::from_u128_le(rest.get_u128_le()).hyphenated());
        let mut buffer = Uuid::encode_buffer();
        let uid = match &uuid {
            Some(uuid) => uuid.encode_lower(&mut buffer),
            None => text(&mut rest),
        };
        let kind = EffectKind::from_number(kind & !HAS_UUID).expect("the stored kind is valid");
        let effect = Effect::assemble([prefix, name], uid, revision, kind, time_ms);
        (key, effect, self.effects.len() - rest.len())
    }

    /// Iterates over the effects from this offset.
    fn iter_from(&self, mut offset: usize) -> impl Iterator<Item = (RequestKey, Arc<Effect>)> {
        std::iter::from_fn(move || {
            let (key, effect, next) =
                (offset < self.effects.len()).then(|| self.decode_at(offset))?;
            offset = next;
            Some((key, Arc::new(effect)))
        })
    }
}

/// Encodes a block.
struct Writer<'a> {
    start: DeltaBase,
    prefixes: Vec<Box<str>>,
    /// The index of each prefix. Every effect of a block may be in a different namespace.
    prefix_indexes: HashMap<&'a str, usize, RandomState>,
    bytes: Vec<u8>,
}

impl<'a> Writer<'a> {
    fn effect(&mut self, key: RequestKey, effect: &'a Effect) {
        let path = effect.path();
        let uid = effect.uid();
        let (prefix, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
        let prefix_index = self.prefix(prefix);
        let uuid = Uuid::try_parse(uid).ok().filter(|uuid| is_canonical(uuid, uid));
        self.bytes.extend_from_slice(&key.to_bytes());
        self.number(effect.revision.0.wrapping_sub(self.start.revision.0));
        self.number(effect.time_ms.wrapping_sub(self.start.time_ms));
        self.number(effect.kind as u64 | if uuid.is_some() { HAS_UUID } else { 0 });
        self.number(prefix_index as u64);
        self.text(name);
        match uuid {
            Some(uuid) => self.bytes.extend_from_slice(&uuid.to_u128_le().to_le_bytes()),
            None => self.text(uid),
        }
    }

    fn prefix(&mut self, prefix_text: &'a str) -> usize {
        *self.prefix_indexes.entry(prefix_text).or_insert_with(|| {
            self.prefixes.push(prefix_text.into());
            self.prefixes.len() - 1
        })
    }

    fn number(&mut self, number: u64) {
        encode_varint(number, &mut self.bytes);
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.bytes.extend_from_slice(text.as_bytes());
    }
}

fn is_canonical(uuid: &Uuid, text: &str) -> bool {
    uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()) == text
}

fn number(rest: &mut &[u8]) -> u64 {
    decode_varint(rest).expect("a block contains valid varints")
}

fn text<'a>(rest: &mut &'a [u8]) -> &'a str {
    let len = usize::try_from(number(rest)).expect("the length fits in usize");
    let (text, remainder) = rest.split_at(len);
    *rest = remainder;
    std::str::from_utf8(text).expect("a block contains valid UTF-8")
}

/// The blocks, in the order of their effects. A clone costs one reference count.
#[derive(Debug, Clone, Default)]
pub(super) struct Packed {
    blocks: Arc<Vec<Arc<Block>>>,
    /// The offset of the oldest remaining effect in the first block.
    first: usize,
    len: usize,
}

impl Packed {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds effects that are newer than all existing ones, in revision order.
    pub(super) fn push(&mut self, effects: &[(RequestKey, Arc<Effect>)]) {
        if !effects.is_empty() {
            self.len += effects.len();
            Arc::make_mut(&mut self.blocks).push(Arc::new(Block::new(effects)));
        }
    }

    /// Registry time of the oldest effect.
    pub(super) fn oldest_ms(&self) -> Option<u64> {
        Some(self.blocks.first()?.read_header(self.first).time_ms)
    }

    /// Removes the oldest effect.
    pub(super) fn pop(&mut self) -> Option<(RequestKey, Arc<Effect>)> {
        let block = self.blocks.first()?;
        let (key, effect, next) = block.decode_at(self.first);
        self.first = next;
        if next == block.effects.len() {
            Arc::make_mut(&mut self.blocks).remove(0);
            self.first = 0;
        }
        self.len -= 1;
        Some((key, Arc::new(effect)))
    }

    /// The newest effect of an id, if it is newer than a revision.
    pub(super) fn find(&self, key: RequestKey, after: Revision) -> Option<Arc<Effect>> {
        let blocks = self.blocks.iter().rev().take_while(|block| block.last > after);
        let newest = blocks.filter_map(|block| block.find(key)).next();
        newest.filter(|effect| effect.revision > after).map(Arc::new)
    }

    /// Every effect, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = (RequestKey, Arc<Effect>)> {
        let mut first = self.first;
        self.blocks.iter().flat_map(move |block| block.iter_from(std::mem::take(&mut first)))
    }
}

/// Builds the packed table from effects that are read from disk in any order. They are packed as
/// they arrive, because there are very many.
#[derive(Debug, Default)]
pub(crate) struct PackedBuilder {
    blocks: Vec<Arc<Block>>,
    pending: Vec<(RequestKey, Effect)>,
    len: usize,
    digest: Digest,
}

impl PackedBuilder {
    /// Adds an effect.
    pub(crate) fn add(&mut self, key: RequestKey, effect: Effect) {
        self.digest = self.digest.plus(super::digest(key, &effect));
        self.len += 1;
        self.pending.push((key, effect));
        if self.pending.len() == BLOCK_LEN {
            self.flush_block();
        }
    }

    /// The effects' contribution to the state hash.
    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    fn flush_block(&mut self) {
        self.pending.sort_by_key(|(_, effect)| effect.revision);
        if !self.pending.is_empty() {
            self.blocks.push(Arc::new(Block::new(&self.pending)));
        }
        self.pending.clear();
    }

    /// Returns all effects, ordered oldest first.
    pub(super) fn finish(mut self) -> Packed {
        self.flush_block();
        self.blocks.sort_by_key(|block| block.start.revision);
        // Effects usually arrive in ascending or descending order, so the blocks rarely overlap.
        if self.blocks.windows(2).any(|pair| pair[0].last > pair[1].start.revision) {
            let mut all: Vec<_> = self.blocks.iter().flat_map(|block| block.iter_from(0)).collect();
            all.sort_by_key(|(_, effect)| effect.revision);
            self.blocks =
                all.chunks(BLOCK_LEN).map(|effects| Arc::new(Block::new(effects))).collect();
        }
        Packed { blocks: Arc::new(self.blocks), first: 0, len: self.len }
    }
}
