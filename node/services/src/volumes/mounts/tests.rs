//! Tests of a container's mounts.

use std::collections::BTreeMap;

use boss_node_host::volumes::{File, Medium};
use bytes::Bytes;

use super::*;

fn prepared_volumes() -> Vec<PreparedVolume> {
    let file = File { bytes: Bytes::new(), mode: 0o644 };
    let files = [(PathBuf::from("a/b.conf"), file)].into();
    let volume = |name: &str, content| PreparedVolume {
        name: name.to_owned(),
        content,
        source: PathBuf::from("/host").join(name),
    };
    vec![
        volume(
            "data",
            Content::Empty { medium: Medium::Disk, bytes_max: None, options: Vec::new() },
        ),
        volume("conf", Content::Files { medium: Medium::Disk, files }),
    ]
}

fn mounts(mounts: &[(&str, &str, &str, &str)]) -> Result<Vec<String>, String> {
    let mount = |(name, path, sub_path, expression): &(&str, &str, &str, &str)| VolumeMount {
        name: (*name).to_owned(),
        mount_path: (*path).to_owned(),
        sub_path: (*sub_path).to_owned(),
        sub_path_expr: (*expression).to_owned(),
        ..Default::default()
    };
    let container =
        Container { volume_mounts: mounts.iter().map(mount).collect(), ..Default::default() };
    let variables: BTreeMap<String, String> =
        [("POD", "web-1"), ("UP", "../x")].map(|(name, value)| (name.into(), value.into())).into();
    let line = |mount: Mount| {
        let access = if mount.read_only { "r" } else { "w" };
        let source = mount.source.join(&mount.sub_path);
        format!("{}<{} {access}", mount.target.display(), source.display())
    };
    Ok(for_container(&container, &prepared_volumes(), &variables)
        .map_err(|error| error.to_string())?
        .into_iter()
        .map(line)
        .collect())
}

#[test]
fn parents_are_mounted_first_and_projected_files_are_read_only() {
    let actual = mounts(&[
        ("conf", "/srv/app/conf", "", ""),
        ("data", "/srv", "logs", ""),
        ("data", "/srv/app", "", "$(POD)/x"),
    ]);
    let expected =
        ["/srv</host/data/logs w", "/srv/app</host/data/web-1/x w", "/srv/app/conf</host/conf/ r"];
    assert_eq!(actual.unwrap(), expected);
}

#[test]
fn a_missing_or_escaping_sub_path_is_rejected_by_name() {
    for (mount, expected) in [
        (("conf", "/a", "c", ""), "subPath c not found in volume \"conf\", which has a/b.conf"),
        (("data", "/a", "", "$(UP)"), "becomes \"../x\""),
        (("data", "/a", "", "$(NONE)"), "references a variable"),
        (("other", "/a", "", ""), "no volume \"other\""),
    ] {
        let error = mounts(&[mount]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
