//! Normalizes the name of an archive entry to a path below the root. Purely lexical.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// Removes `.`, `..` and empty components. Rejects a name that escapes the root.
pub(crate) fn clean(name: &[u8]) -> io::Result<PathBuf> {
    let mut path = PathBuf::new();
    for part in name.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." if path.pop() => {}
            b".." => return Err(super::invalid("the path escapes the image root")),
            part => path.push(Path::new(OsStr::from_bytes(part))),
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_cleaned_and_stay_below_the_root() {
        for (name, expected) in [
            ("./usr//bin/", Some("usr/bin")),
            ("/etc/passwd", Some("etc/passwd")),
            ("a/../b", Some("b")),
            ("./", Some("")),
            ("..", None),
            ("a/../../b", None),
            ("../etc/passwd", None),
        ] {
            let cleaned = clean(name.as_bytes()).ok();
            assert_eq!(cleaned, expected.map(PathBuf::from), "{name}");
        }
    }

    proptest! {
        #[test]
        fn no_name_yields_a_path_that_escapes_the_root(name in "[a./]{0,20}") {
            if let Ok(path) = clean(name.as_bytes()) {
                let is_plain = |part| matches!(part, std::path::Component::Normal(_));
                prop_assert!(path.components().all(is_plain), "{path:?}");
            }
        }
    }
}
