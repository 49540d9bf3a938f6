//! Validation of a pod's network groups.

use boss_proto::{
    labels, network_groups,
    v1::{Network, NetworkGroup},
};

use super::Report;

const FIELD: &str = "spec.network.groups";
const GROUPS_MAX: usize = 32;
const ALIASES_MAX: usize = 32;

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
        check_aliases(&format!("{FIELD}[{index}].aliases"), group, report);
    }
}

fn check_aliases(field: &str, NetworkGroup { name, aliases }: &NetworkGroup, report: &mut Report) {
    if aliases.len() > ALIASES_MAX {
        let problem = format!("has {} entries, the limit is {ALIASES_MAX}", aliases.len());
        report.add(field, problem, "use fewer aliases");
    } else if name == network_groups::DEFAULT && !aliases.is_empty() {
        report.add(field, "is not allowed in the default group", "use another group, or a Service");
    } else if let Some(alias) = aliases.iter().find(|alias| !network_groups::is_valid_alias(alias))
    {
        let hint = "use labels of up to 63 letters, digits, '-' and '_', separated by dots";
        report.add(field, format!("{alias:?} is not a DNS name"), hint);
    }
}
