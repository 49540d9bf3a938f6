//! Resolves `--chown` with the users and groups of the image that is being built.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::Path,
};

use super::tree::{Entry, Kind, Tree};

/// How much of `/etc/passwd` and `/etc/group` is searched.
const DATABASE_BYTES_MAX: u64 = 16 << 20;

/// The uid and gid of new files, unless they keep their own.
#[derive(Clone, Copy, Default)]
pub(super) struct Owner(Option<(u32, u32)>);

impl Owner {
    /// Parses `USER[:GROUP]`. The default group is the user's primary group, or for a numeric user
    /// the same number. As in BuildKit, an unknown name is ignored.
    pub(super) fn parse(text: &str, image: &Tree) -> io::Result<Self> {
        if text.is_empty() {
            return Ok(Self(None));
        }
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let (uid, primary_gid) = lookup(image, "etc/passwd", user)?.unwrap_or_default();
        let gid = lookup(image, "etc/group", group)?.map_or(primary_gid, |(gid, _)| gid);
        if uid.max(gid) == u32::MAX {
            return Err(io::Error::other(format!("the owner {text:?} is out of range")));
        }
        Ok(Self(Some((uid, gid))))
    }

    pub(super) fn apply(self, mut entry: Entry) -> Entry {
        if let Some(ids) = self.0 {
            (entry.attributes.uid, entry.attributes.gid) = ids;
        }
        entry
    }
}

/// Returns the third and fourth fields of the line for `name`.
fn lookup(image: &Tree, database: &str, name: &str) -> io::Result<Option<(u32, u32)>> {
    match (name, name.parse()) {
        ("", _) => return Ok(None),
        ("root", _) => return Ok(Some((0, 0))),
        (_, Ok(id)) => return Ok(Some((id, id))),
        _ => {}
    }
    let entry = image.get(&image.resolve(Path::new(database))?)?;
    let Some(Entry { kind: Kind::File { data, .. }, .. }) = entry else { return Ok(None) };
    for line in BufReader::new(File::open(data)?.take(DATABASE_BYTES_MAX)).split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let mut fields = line.trim().split(':');
        if fields.next() == Some(name) {
            let mut ids = fields.skip(1).map(|field| field.parse().unwrap_or(0));
            return Ok(Some((ids.next().unwrap_or(0), ids.next().unwrap_or(0))));
        }
    }
    Ok(None)
}
