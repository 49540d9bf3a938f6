//! The section `[images]`: size limits, garbage collection, and how registries are reached.

use std::path::Path;

use boss_base::config::{Problems, Section, check_private};
use boss_node_images::{Options, Registries, Registry, Watermarks};

pub(super) fn read(root: &mut Section, base_dir: &Path, problems: &mut Problems) -> Options {
    let default = Options::default();
    let mut section = root.section("images", problems);
    let unpacked_bytes_max =
        section.number("unpacked_bytes_max", problems).unwrap_or(default.unpacked_bytes_max);
    let cache_mib = section.number("cache_mib", problems).filter(|mib| *mib > 0);
    let cache_bytes_max = cache_mib.map(|mib| mib.saturating_mul(1 << 20));
    let index_min_mib = section.number("index_min_mib", problems);
    let index_bytes_min = index_min_mib.map(|mib| mib.saturating_mul(1 << 20));
    let peer_port = section.number("peer_port", problems);
    let peer_port = peer_port.map_or(default.peer_port, |port| u16::try_from(port).ok());
    let peer_port =
        peer_port.or_else(|| problems.none(section.path("peer_port"), "is above 65535"));
    let serves_peers = section.flag("serve_peers", problems).unwrap_or(true);
    let peer_port = peer_port.filter(|_| serves_peers);
    let lazy = section.flag("lazy", problems).unwrap_or(default.lazy);
    let watermarks = read_watermarks(&mut section, problems);
    let credentials = section.text("credentials", problems).map(|text| base_dir.join(text));
    let mut registries = Registries { credentials, ..Registries::default() };
    if let Some(path) = &registries.credentials {
        check_private(&section.path("credentials"), path, problems);
        if let Err(error) = registries.read_credentials() {
            problems.add(section.path("credentials"), error.to_string());
        }
    }
    let mut by_name = section.section("registries", problems);
    for name in by_name.keys() {
        let mut section = by_name.section(&name, problems);
        check_name(&section.path(""), &name, problems);
        let registry = read_registry(&mut section, base_dir, problems);
        section.finish(problems);
        registries.by_name.insert(name, registry);
    }
    section.finish(problems);
    Options {
        unpacked_bytes_max,
        cache_bytes_max,
        lazy,
        watermarks,
        registries,
        index_bytes_min,
        peer_port,
    }
}

fn read_watermarks(section: &mut Section, problems: &mut Problems) -> Watermarks {
    let default = Watermarks::default();
    let mut percent = |key: &str, default: u8| match section.number(key, problems) {
        None => default,
        Some(number) => match u8::try_from(number) {
            Ok(percent) if percent <= 100 => percent,
            _ => problems.none(section.path(key), "is more than 100 percent").unwrap_or(default),
        },
    };
    let high_percent = percent("prune_above_percent", default.high_percent);
    let low_percent = percent("prune_to_percent", default.low_percent.min(high_percent));
    if low_percent > high_percent {
        problems.add(section.path("prune_to_percent"), "is above prune_above_percent");
    }
    Watermarks { high_percent, low_percent }
}

fn read_registry(section: &mut Section, base_dir: &Path, problems: &mut Problems) -> Registry {
    let plain_http = section.flag("plain_http", problems).unwrap_or_default();
    let ca = section.text("ca", problems).map(|text| base_dir.join(text));
    if ca.as_ref().is_some_and(|ca| !ca.is_file()) {
        problems.add(section.path("ca"), "is not a file");
    }
    let mirrors = section.texts("mirrors", problems);
    for (index, mirror) in mirrors.iter().enumerate() {
        check_name(&format!("{}[{index}]", section.path("mirrors")), mirror, problems);
    }
    Registry { plain_http, ca, mirrors }
}

/// Checks a registry name. It is compared with those in image references, so one with `https://` or
/// a path would never match.
fn check_name(key_path: &str, name: &str, problems: &mut Problems) {
    if !Registries::is_valid_name(name) {
        let reason = format!(
            "{name:?} is not a valid registry name: use the form of image references, like host:5000"
        );
        problems.add(key_path.trim_end_matches('.'), reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str) -> Result<Options, Vec<String>> {
        let mut problems = Problems::default();
        let mut root = Section::root(text.parse().unwrap());
        let options = read(&mut root, Path::new("/etc/boss"), &mut problems);
        root.finish(&mut problems);
        if problems.is_empty() {
            return Ok(options);
        }
        Err(problems.into_vec().iter().map(ToString::to_string).collect())
    }

    #[test]
    fn the_defaults_are_https_and_the_thresholds_of_kubernetes() {
        let options = check("").unwrap();
        assert_eq!(options, Options::default());
        assert_eq!((options.watermarks.high_percent, options.watermarks.low_percent), (85, 80));
    }

    #[test]
    fn registries_are_read_by_their_names() {
        let options = check(
            "[images]\nprune_above_percent = 70\n[images.registries.\"docker.io\"]\nmirrors = ['near:5000']\n\
             [images.registries.\"near:5000\"]\nplain_http = true\n",
        );
        let options = options.unwrap();
        assert_eq!(options.watermarks, Watermarks { high_percent: 70, low_percent: 70 });
        assert_eq!(options.registries.by_name["docker.io"].mirrors, ["near:5000"]);
        assert!(options.registries.is_plain_http("near:5000"));
    }

    #[test]
    fn every_problem_names_its_key() {
        let problems = check(
            "[images]\nprune_above_percent = 101\nsize = 1\ncredentials = 'none.json'\n\
             [images.registries.\"https://a\"]\nca = 'none.pem'\nmirrors = ['b/c']\nplain = true\n",
        );
        let problems = problems.unwrap_err();
        for expected in [
            "images.prune_above_percent: is more than 100",
            "images.size: is not a known key",
            "images.credentials: cannot read",
            "images.registries.https://a: \"https://a\" is not a valid registry name",
            "images.registries.https://a.ca: is not a file",
            "images.registries.https://a.mirrors[0]: \"b/c\" is not a valid registry name",
            "images.registries.https://a.plain: is not a known key",
        ] {
            let found = problems.iter().any(|problem| problem.starts_with(expected));
            assert!(found, "{expected}: {problems:#?}");
        }
    }
}
