//! The section `[providers.concurrent_starts_max]`.

use std::collections::BTreeMap;

use boss_base::config::{Problems, Section};

use super::OciRuntime;

const PROVIDERS: [&str; 8] =
    ["process", "container", "wasm", "docker", "runsc", "microvm", "vm", "remote"];

/// Reads the limits by provider name. Any other key is a problem.
pub(super) fn read(
    mut section: Section,
    runtimes: &[OciRuntime],
    problems: &mut Problems,
) -> BTreeMap<String, u16> {
    let mut limits = BTreeMap::new();
    for name in runtimes.iter().map(|runtime| runtime.name.as_str()).chain(PROVIDERS) {
        let Some(number) = section.number(name, problems) else { continue };
        if let Ok(limit) = u16::try_from(number) {
            limits.insert(name.to_owned(), limit);
        } else {
            problems.add(section.path(name), "is above 65535: use 0 for no limit");
        }
    }
    section.finish(problems);
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_needs_a_known_provider_and_a_small_number() {
        let mut problems = Problems::default();
        let section = Section::root("crun = 65535\nvm = 65536\nmicro = 1".parse().unwrap());
        let limits = read(section, &[OciRuntime::with_defaults("crun")], &mut problems);
        assert_eq!(limits, BTreeMap::from([("crun".to_owned(), u16::MAX)]));
        let problems: Vec<_> = problems.into_vec().iter().map(ToString::to_string).collect();
        assert!(problems[0].starts_with("vm: is above 65535"), "{problems:?}");
        assert!(problems[1].starts_with("micro: is not a known key"), "{problems:?}");
    }
}
