//! Generates histories that are linearizable by construction, by running clients against a
//! simulated registry from a seed. They are used to test and benchmark the checkers.

use crate::history::{Action, Completion, Operation, RegisterResponse, Version};

/// The parameters of a generated history.
#[derive(Debug, Clone, Copy)]
pub struct HistoryParams {
    /// The number of operations.
    pub operations: usize,
    /// The number of concurrent clients.
    pub clients: usize,
    /// The number of objects.
    pub keys: usize,
    /// The number of operations per thousand that get no response.
    pub unknown_per_mille: u64,
}

/// A deterministic, portable random number generator (SplitMix64).
#[derive(Debug, Clone)]
pub struct Random(pub u64);

impl Random {
    /// Returns the next number.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// Returns the next number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next_u64() % bound as u64).unwrap_or_default()
    }
}

#[derive(Default)]
struct Registry {
    revision: u64,
    objects: Vec<Option<Version>>,
}

impl Registry {
    fn apply(&mut self, key: usize, action: &Action) -> RegisterResponse {
        let stored = self.objects[key];
        let current = stored.map_or(0, |version| version.revision);
        let next = match (action, stored) {
            (Action::Read, found) => return RegisterResponse::Read { found, at: self.revision },
            (Action::Create { .. }, Some(_)) => return RegisterResponse::Exists { current },
            (Action::Cas { .. } | Action::Write { .. } | Action::Delete, None) => {
                return RegisterResponse::Absent;
            }
            (Action::Cas { from, .. }, Some(_)) if *from != current => {
                return RegisterResponse::Conflict { current };
            }
            (Action::Create { value } | Action::Cas { value, .. } | Action::Write { value }, _) => {
                Some(*value)
            }
            (Action::Delete, Some(_)) => None,
        };
        self.revision += 1;
        let revision = self.revision;
        self.objects[key] = next.map(|value| Version { value, revision });
        RegisterResponse::Changed { revision }
    }
}

struct Client {
    process: u64,
    known_revisions: Vec<u64>,
    /// The index of the pending operation, and its response once it has taken effect.
    pending: Option<(usize, Option<RegisterResponse>)>,
}

/// Generates a linearizable history.
#[must_use]
pub fn linearizable(seed: u64, params: HistoryParams) -> Vec<Operation> {
    let mut random = Random(seed);
    let mut registry = Registry { revision: 0, objects: vec![None; params.keys] };
    let new_client =
        |process| Client { process, known_revisions: vec![0; params.keys], pending: None };
    let mut clients: Vec<Client> = (0..params.clients as u64).map(new_client).collect();
    let mut next_process = params.clients as u64;
    let mut history: Vec<(usize, Operation)> = Vec::new();
    let mut delayed: Vec<usize> = Vec::new();
    let mut now = 0;
    while history.len() < params.operations || clients.iter().any(|client| client.pending.is_some())
    {
        now += 1 + random.next_u64() % 100;
        if !delayed.is_empty() && random.below(8) == 0 {
            let (key, operation) = &history[delayed.swap_remove(random.below(delayed.len()))];
            let _ = registry.apply(*key, &operation.action);
        }
        let number = random.below(clients.len());
        let client = &mut clients[number];
        match client.pending.take() {
            None if history.len() < params.operations => {
                let key = random.below(params.keys);
                let action = choose_action(
                    &mut random,
                    client.known_revisions[key],
                    history.len() as u64 + 1,
                );
                let key_name = format!("k{key}");
                let process = client.process;
                let completion = Completion::Unknown;
                client.pending = Some((history.len(), None));
                history.push((
                    key,
                    Operation { process, key: key_name, action, start_ns: now, completion },
                ));
            }
            None => {}
            Some((index, None)) if random.next_u64() % 1_000 < params.unknown_per_mille / 2 => {
                delayed.push(index);
                *client = new_client(next_process);
                next_process += 1;
            }
            Some((index, None)) => {
                let (key, operation) = &history[index];
                client.pending = Some((index, Some(registry.apply(*key, &operation.action))));
            }
            Some((_, Some(_))) if random.next_u64() % 1_000 < params.unknown_per_mille / 2 => {
                *client = new_client(next_process);
                next_process += 1;
            }
            Some((index, Some(response))) => {
                let (key, operation) = &mut history[index];
                client.known_revisions[*key] =
                    response.known_revision(client.known_revisions[*key]);
                operation.completion = Completion::Ok { response, at_ns: now };
            }
        }
    }
    history.into_iter().map(|(_, operation)| operation).collect()
}

/// Chooses a client's next action on an object that it last saw at `known_revision`, where 0 means
/// absent.
pub fn choose_action(random: &mut Random, known_revision: u64, value: u64) -> Action {
    match random.below(10) {
        0..4 => Action::Read,
        _ if known_revision == 0 => Action::Create { value },
        4..8 => Action::Cas { from: known_revision, value },
        8 => Action::Write { value },
        _ => Action::Delete,
    }
}
