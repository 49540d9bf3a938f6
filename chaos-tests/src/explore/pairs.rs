//! Records which operations have followed each other on one sandbox. Pure.

use std::{collections::BTreeSet, fmt::Write};

use super::{
    model::SLOTS,
    operations::{self, Scope},
    step::Step,
};

/// The ordered pairs of operations that were tried.
#[derive(Debug, Default)]
pub struct Pairs(BTreeSet<(&'static str, &'static str)>);

impl Pairs {
    /// Adds the pairs of one run. An operation on the cluster counts for every sandbox.
    pub fn add(&mut self, steps: &[Step]) {
        for slot in 0..SLOTS {
            let concerns =
                |step: &&Step| step.slot == slot || step.operation.scope == Scope::Cluster;
            let names: Vec<_> =
                steps.iter().filter(concerns).map(|step| step.operation.name).collect();
            for (index, first) in names.iter().enumerate() {
                self.0.extend(names[index + 1..].iter().map(|second| (*first, *second)));
            }
        }
    }

    /// The number of pairs that were tried, and of all pairs.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.0.len(), operations::all().count().pow(2))
    }

    /// A line for each operation, with those that never came after it.
    #[must_use]
    pub fn untried(&self) -> String {
        let names: Vec<_> = operations::all().map(|operation| operation.name).collect();
        let mut text = String::new();
        for first in &names {
            let untried = names.iter().filter(|second| !self.0.contains(&(first, second)));
            let untried: Vec<_> = untried.copied().collect();
            if !untried.is_empty() {
                writeln!(text, "{first}: {}", untried.join(" ")).expect("strings can be written");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_tried_only_in_its_order_and_on_one_sandbox() {
        let mut pairs = Pairs::default();
        pairs.add(&["create:0:1", "stop:1:1", "reboot:2:1"].map(|step| step.parse().unwrap()));
        assert_eq!(pairs.0, [("create", "reboot"), ("stop", "reboot")].into());
        let untried = pairs.untried();
        let after_create = untried.lines().find(|line| line.starts_with("create:")).unwrap();
        assert!(after_create.contains(" stop") && !after_create.contains(" reboot"));
    }
}
