//! Validation of a pod's network groups.

use boss_proto::{
    labels,
    network_groups::{self, ALIASES_MAX},
    v1::{Network, NetworkGroup},
};

use super::Report;

const FIELD: &str = "spec.network.groups";
const GROUPS_MAX: usize = 32;
const LINKS_MAX: usize = 128;

pub(super) fn check(network: &Network, report: &mut Report) {
    let Network { mode, groups, .. } = network;
    if groups.len() > GROUPS_MAX {
        let problem = format!("has {} entries, the limit is {GROUPS_MAX}", groups.len());
        report.add(FIELD, problem, "use fewer groups");
        return;
    }
    if !groups.is_empty() && !matches!(mode.as_str(), "" | "nat") {
        let problem = format!("has no effect with spec.network.mode {mode}");
        report.add(FIELD, problem, "use mode nat, or remove the field");
    }
    for (index, group) in groups.iter().enumerate() {
        let field = format!("{FIELD}[{index}].name");
        report.check(&field, labels::check_name(&group.name));
        if groups[..index].iter().any(|earlier| earlier.name == group.name) {
            report.add(field, format!("{:?} is listed twice", group.name), "merge the entries");
        }
        check_names(&format!("{FIELD}[{index}]"), group, report);
    }
}

fn check_names(field: &str, group: &NetworkGroup, report: &mut Report) {
    let NetworkGroup { name, aliases, links } = group;
    let mut names = aliases.iter().chain(links.keys()).chain(links.values());
    if aliases.len() > ALIASES_MAX || links.len() > LINKS_MAX {
        let problem = format!("has more than {ALIASES_MAX} aliases or {LINKS_MAX} links");
        report.add(field, problem, "use fewer names");
    } else if name == network_groups::DEFAULT && names.next().is_some() {
        report.add(field, "is the default group, which has no DNS names", "use another group");
    } else if let Some(name) = names.find(|name| !network_groups::is_valid_alias(name)) {
        let hint = "use labels of up to 63 letters, digits, '-' and '_', separated by dots";
        report.add(field, format!("{name:?} is not a DNS name"), hint);
    }
}
