//! Reads and replaces the extended attributes in the `user` namespace that have a given prefix.

use std::{collections::BTreeMap, fs::File, io, path::Path};

use rustix::fs::{XattrFlags, flistxattr, fremovexattr, fsetxattr, getxattr, listxattr};

/// The maximum size of the names and values that are reported for one file.
const REPORTED_BYTES_MAX: usize = 4_096;
/// The kernel's limit on the list of a file's attribute names.
const LIST_BYTES_MAX: usize = 64 * 1024;

/// Values by name, without the prefix.
pub(crate) type Attributes = BTreeMap<String, String>;

/// Returns the attributes of a file, except those that are not UTF-8 or exceed the size limit.
pub(crate) fn read(path: &Path, prefix: &str) -> Attributes {
    let mut budget = REPORTED_BYTES_MAX;
    let read_one = |name: String| {
        let mut value = vec![0; budget.checked_sub(name.len())?];
        let length = getxattr(path, full_name(prefix, &name), &mut value[..]).ok()?;
        budget = value.len().checked_sub(length)?;
        value.truncate(length);
        Some((name, String::from_utf8(value).ok()?))
    };
    names(prefix, |buffer| listxattr(path, buffer)).into_iter().filter_map(read_one).collect()
}

/// Replaces the attributes of a file.
pub(crate) fn replace(file: &File, prefix: &str, attributes: &Attributes) -> io::Result<()> {
    for name in names(prefix, |buffer| flistxattr(file, buffer)) {
        fremovexattr(file, full_name(prefix, &name))?;
    }
    for (name, value) in attributes {
        fsetxattr(file, full_name(prefix, name), value.as_bytes(), XattrFlags::empty())?;
    }
    Ok(())
}

fn full_name(prefix: &str, name: &str) -> String {
    format!("user.{prefix}{name}")
}

/// Lists the names without their prefix. A file system without extended attributes has none.
fn names(prefix: &str, list: impl FnOnce(&mut [u8]) -> rustix::io::Result<usize>) -> Vec<String> {
    if prefix.is_empty() {
        return Vec::new();
    }
    let prefix = full_name(prefix, "");
    let mut buffer = vec![0; LIST_BYTES_MAX];
    let length = list(&mut buffer).unwrap_or(0);
    let all = buffer[..length].split(|byte| *byte == 0);
    all.filter_map(|name| Some(str::from_utf8(name).ok()?.strip_prefix(&prefix)?.to_owned()))
        .collect()
}
