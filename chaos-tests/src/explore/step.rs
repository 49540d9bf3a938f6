//! The steps of a run, and their random choice. Pure.

use std::{fmt, iter, str::FromStr};

use super::{
    model::{Model, SLOTS},
    operations::{self, Operation},
};
use crate::checkers::generate::Random;

/// One operation of a run. It stays valid when other steps are removed, because a step that does
/// not apply to the model is skipped.
#[derive(Clone, Copy)]
pub struct Step {
    pub(super) operation: &'static Operation,
    /// The sandbox that it acts on, or that selects its tenant or node.
    pub(super) slot: usize,
    /// The seed of the operation's own choices.
    choice: u16,
}

impl Step {
    /// Picks an item. Each of an operation's choices has its own `question`.
    pub(super) fn pick<T: Clone>(self, question: u16, items: &[T]) -> T {
        let mut random = Random(u64::from(question) << 16 | u64::from(self.choice));
        items[random.below(items.len())].clone()
    }

    /// The same step for another slot.
    pub(super) fn on(self, slot: usize) -> Self {
        Self { slot, ..self }
    }

    /// Answers a question with yes or no.
    pub(super) fn flip(self, question: u16) -> bool {
        self.pick(question, &[false, true])
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.operation.name, self.slot, self.choice)
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not OPERATION:SLOT:CHOICE with a slot below {SLOTS}");
        let [name, slot, choice] = text.split(':').collect::<Vec<_>>()[..] else {
            return Err(invalid());
        };
        Ok(Self {
            operation: operations::find(name)?,
            slot: slot.parse().ok().filter(|slot| *slot < SLOTS).ok_or_else(invalid)?,
            choice: choice.parse().map_err(|_| invalid())?,
        })
    }
}

/// Chooses the steps of one seed. Each seed leaves out a random half of the optional operations
/// (swarm testing), so that the others meet more often and one fault does not hide the rest.
pub(super) struct Generator {
    random: Random,
    operations: Vec<&'static Operation>,
    slot: usize,
}

impl Generator {
    pub(super) fn new(seed: u64, excluded: &[String]) -> Self {
        let mut random = Random(seed);
        let mut operations: Vec<_> =
            operations::all().filter(|operation| operation.name != operations::LOG_IN).collect();
        operations.retain(|operation| random.below(2) == 0 || operation.is_essential);
        operations.retain(|operation| !excluded.iter().any(|name| name == operation.name));
        Self { random, operations, slot: 0 }
    }

    /// Returns a step that applies to the model, if there is one.
    pub(super) fn next(&mut self, model: &Model) -> Option<Step> {
        // Faults need several operations on one sandbox.
        if self.random.below(5) == 0 {
            self.slot = self.random.below(SLOTS);
        }
        (0..SLOTS).map(|offset| (self.slot + offset) % SLOTS).find_map(|slot| {
            let applicable =
                self.operations.iter().filter(|operation| (operation.applies)(model, slot));
            let weighted: Vec<&Operation> = applicable
                .flat_map(|operation| iter::repeat_n(*operation, operation.weight))
                .collect();
            let operation = *weighted.get(self.random.below(weighted.len().max(1)))?;
            Some(Step { operation, slot, choice: self.random.next_u64() as u16 })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_steps(seed: u64, excluded: &[String]) -> Vec<String> {
        let mut generator = Generator::new(seed, excluded);
        let steps = (0..50).filter_map(|_| generator.next(&Model::default()));
        steps.map(|step| step.to_string()).collect()
    }

    #[test]
    fn a_seed_determines_its_steps_and_they_can_be_parsed() {
        let steps = first_steps(1, &[]);
        assert_eq!(steps, first_steps(1, &[]));
        assert_ne!(steps, first_steps(2, &[]));
        for step in steps {
            assert_eq!(step.parse::<Step>().map(|step| step.to_string()), Ok(step));
        }
        for text in ["create", "create:4:1", "create:0:x", "dance:0:1"] {
            assert!(text.parse::<Step>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_excluded_operation_is_never_chosen() {
        let has_create = |steps: Vec<String>| steps.iter().any(|step| step.starts_with("create:"));
        assert!(has_create(first_steps(1, &[])));
        assert!(!has_create(first_steps(1, &["create".to_owned()])));
    }
}
