//! Table columns for node groups.

use boss_proto::{node_groups::MemberPhase, v1::NodeGroup};

use super::namespace::name_and_age;

pub(super) const HEADERS: (&[&str], &[&str]) =
    (&["NAME", "MIN", "MAX", "DESIRED", "READY", "LEAVING", "AGE", "MESSAGE"], &[]);

pub(super) fn cells(group: &NodeGroup, now: u64) -> Vec<String> {
    use MemberPhase::{Draining, Ready, Removing, Unneeded};
    let [name, age] = name_and_age(group.metadata.as_ref(), now);
    let spec = group.spec.clone().unwrap_or_default();
    let status = group.status.clone().unwrap_or_default();
    let count = |phases: &[MemberPhase]| {
        let all = status.nodes.iter().filter_map(MemberPhase::of);
        all.filter(|phase| phases.contains(phase)).count().to_string()
    };
    let mut cells = vec![name];
    cells.extend([spec.min, spec.max, status.desired].map(|number| number.to_string()));
    cells.extend([count(&[Ready]), count(&[Unneeded, Draining, Removing]), age]);
    cells.push(status.message);
    cells
}
