//! Keeps log filters working that name a module as releases up to 0.5.0 did.

/// Each line has the released path of a module that logs, and its present path.
const RENAMED: &str = include_str!("renamed_targets.txt");

/// Returns the directives, with copies for the present paths of their targets.
pub(super) fn expand(directives: &str) -> String {
    let mut expanded = Vec::new();
    for directive in directives.split(',') {
        let (target, rest) =
            directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        // As in the filter itself, a target matches every path that it is a prefix of.
        for (released, present) in RENAMED.lines().filter_map(|line| line.split_once(' ')) {
            if let Some(submodule) = target.strip_prefix(released) {
                expanded.push(format!("{present}{submodule}{rest}"));
            } else if released.starts_with(target) && !present.starts_with(target) {
                expanded.push(format!("{present}{rest}"));
            }
        }
    }
    // Of two directives for one target, the last applies.
    expanded.push(directives.to_owned());
    expanded.join(",")
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn a_released_filter_selects_the_same_code() {
        for (filter, target, is_enabled) in [
            ("boss_server=debug", "boss_server_registry::writes", true),
            ("boss_server=debug", "boss_node_network", false),
            ("info,boss_server::writes=debug", "boss_server_registry::writes::batching", true),
            ("info,boss_server::writes=debug", "boss_server_registry::reads", false),
            ("boss_server::controllers=debug", "boss_server_placement::scheduling", true),
            ("boss_node::network::rules=debug", "boss_node_network::rules", true),
            ("boss_node::network::rules=debug", "boss_node_network::services", false),
            ("debug,boss_node::network=off", "boss_node_network::rules", false),
            ("boss_gateway", "boss_proxy::listener", true),
        ] {
            let targets: Targets = expand(filter).parse().unwrap();
            assert_eq!(
                targets.would_enable(target, &Level::DEBUG),
                is_enabled,
                "{filter} {target}"
            );
        }
        assert_eq!(expand("info,h2=warn"), "info,h2=warn");
    }
}
