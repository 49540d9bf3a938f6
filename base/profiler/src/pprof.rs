//! Symbolizes samples and encodes them as a gzip-compressed pprof profile.

pub(crate) mod wire;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io::{self, Write},
    time::Duration,
};

use flate2::{Compression, write::GzEncoder};
use prost::Message;

use crate::{Stack, elf::Module};

/// Replaces a stack that was not recorded, so that its samples remain visible.
const UNKNOWN_STACK: &[u64] = &[0];

/// The name and unit of a value.
type ValueType = (&'static str, &'static str);

/// A profile before symbolization.
pub(crate) struct Samples {
    /// The last one is the default of pprof.
    pub(crate) value_types: &'static [ValueType],
    pub(crate) period_type: ValueType,
    pub(crate) period: i64,
    pub(crate) duration: Duration,
    /// Selects the innermost functions whose cost is attributed to their callers.
    pub(crate) is_hidden_leaf: fn(&str) -> bool,
    pub(crate) samples: Vec<Sample>,
}

pub(crate) struct Sample {
    pub(crate) stack: Stack,
    /// The thread's name; empty if it is not recorded.
    pub(crate) thread: String,
    pub(crate) values: Vec<i64>,
}

/// Encodes a profile that ended at the Unix time `now`.
pub(crate) fn encode(samples: &Samples, modules: &[Module], now: Duration) -> io::Result<Vec<u8>> {
    let addresses = samples.samples.iter().flat_map(|sample| &sample.stack).copied().collect();
    let mut builder = Builder { modules, ..Builder::default() };
    builder.string("");
    for module in modules {
        builder.add_module(module, &addresses);
    }
    for sample in &samples.samples {
        builder.add_sample(sample, samples.is_hidden_leaf);
    }
    let profile = wire::Profile {
        sample_types: samples.value_types.iter().map(|names| builder.value_type(*names)).collect(),
        period_type: Some(builder.value_type(samples.period_type)),
        period: samples.period,
        time_nanos: now.saturating_sub(samples.duration).as_nanos() as u64,
        duration_nanos: samples.duration.as_nanos() as u64,
        ..builder.profile
    };
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&profile.encode_to_vec())?;
    gzip.finish()
}

#[derive(Default)]
struct Builder<'a> {
    modules: &'a [Module],
    profile: wire::Profile,
    names_by_address: BTreeMap<u64, String>,
    string_indexes: HashMap<String, u64>,
    location_ids: HashMap<u64, u64>,
    function_ids: HashMap<u64, u64>,
}

impl Builder<'_> {
    fn add_module(&mut self, module: &Module, addresses: &BTreeSet<u64>) {
        self.names_by_address.extend(module.function_names(addresses).unwrap_or_default());
        let mapping = wire::Mapping {
            id: self.profile.mappings.len() as u64 + 1,
            start: module.addresses.start,
            end: module.addresses.end,
            file_offset: module.file_offset,
            path: self.string(&module.path),
            build_id: self.string(&module.build_id().unwrap_or_default()),
            has_functions: true,
        };
        self.profile.mappings.push(mapping);
    }

    fn add_sample(&mut self, sample: &Sample, is_hidden_leaf: fn(&str) -> bool) {
        let leaf = sample.stack.iter().position(|address| {
            !self.names_by_address.get(address).is_some_and(|name| is_hidden_leaf(name))
        });
        let stack = leaf.map_or(UNKNOWN_STACK, |leaf| &sample.stack[leaf..]);
        let location_ids = stack.iter().map(|address| self.location(*address)).collect();
        let mut labels = Vec::new();
        if !sample.thread.is_empty() {
            labels.push(wire::Label {
                key: self.string("thread"),
                value: self.string(&sample.thread),
            });
        }
        self.profile.samples.push(wire::Sample {
            location_ids,
            values: sample.values.clone(),
            labels,
        });
    }

    fn location(&mut self, address: u64) -> u64 {
        if let Some(id) = self.location_ids.get(&address) {
            return *id;
        }
        let id = self.profile.locations.len() as u64 + 1;
        let module = self.modules.iter().position(|module| module.addresses.contains(&address));
        let mapping_id = module.map_or(0, |index| index as u64 + 1);
        // For a location without a function, pprof shows the name of the module.
        let name = self.names_by_address.get(&address).cloned();
        let lines =
            name.iter().map(|name| wire::Line { function_id: self.function(name) }).collect();
        self.profile.locations.push(wire::Location { id, mapping_id, address, lines });
        self.location_ids.insert(address, id);
        id
    }

    fn function(&mut self, name: &str) -> u64 {
        let name = self.string(name);
        *self.function_ids.entry(name).or_insert_with(|| {
            let id = self.profile.functions.len() as u64 + 1;
            self.profile.functions.push(wire::Function { id, name });
            id
        })
    }

    fn value_type(&mut self, (name, unit): ValueType) -> wire::ValueType {
        wire::ValueType { name: self.string(name), unit: self.string(unit) }
    }

    fn string(&mut self, text: &str) -> u64 {
        *self.string_indexes.entry(text.to_owned()).or_insert_with(|| {
            self.profile.strings.push(text.to_owned());
            self.profile.strings.len() as u64 - 1
        })
    }
}
