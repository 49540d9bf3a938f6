//! Lists and hashes the files of a build context. Blocking. Symbolic links are never followed.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use boss_dockerfile::Patterns;
use boss_proto::v1;
use ring::digest::{Context, SHA256};

use super::file_error;
use crate::Error;

/// A directory without its ignored files.
#[derive(Default)]
pub(super) struct Directory {
    pub(super) root: PathBuf,
    pub(super) entries: Vec<v1::ContextEntry>,
    /// The path and size of one file for each digest.
    pub(super) files: BTreeMap<String, (PathBuf, u64)>,
}

pub(super) fn scan(root: &Path, ignore_file: Option<&Path>) -> Result<Directory, Error> {
    let root = root.canonicalize().map_err(|error| file_error(root, error))?;
    let default = root.join(".dockerignore");
    let ignored =
        match [ignore_file, Some(&default)].into_iter().flatten().find(|path| path.exists()) {
            Some(path) => {
                boss_base::text::normalize(fs::read(path).map_err(|error| file_error(path, error))?)
            }
            None => Vec::new(),
        };
    let mut directory = Directory { root: root.clone(), ..Directory::default() };
    directory
        .add_children(&root, &Patterns::from_dockerignore(&String::from_utf8_lossy(&ignored)))?;
    Ok(directory)
}

impl Directory {
    fn add_children(&mut self, parent: &Path, ignored: &Patterns) -> Result<(), Error> {
        let children = fs::read_dir(parent).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for child in children.map_err(|error| file_error(parent, error))? {
            let path = child.path();
            let relative = path.strip_prefix(&self.root).expect("it is below the root");
            let name = relative.to_string_lossy();
            let is_included = !ignored.matches(&name);
            let count = self.entries.len();
            if child.file_type().is_ok_and(|kind| kind.is_dir())
                && (is_included || ignored.has_exception_below(&name))
            {
                self.add_children(&path, ignored)?;
            }
            if is_included || self.entries.len() > count {
                self.add(&path, relative).map_err(|error| {
                    file_error(&path, format!("{error}; fix it, or list it in .dockerignore"))
                })?;
            }
        }
        Ok(())
    }

    /// Adds an entry, unless it is a socket, a pipe or a device.
    fn add(&mut self, path: &Path, relative: &Path) -> io::Result<()> {
        let text = |path: &Path| {
            path.to_str()
                .map(str::to_owned)
                .ok_or_else(|| io::Error::other("the name is not UTF-8"))
        };
        let metadata = path.symlink_metadata()?;
        let mut entry = v1::ContextEntry {
            path: text(relative)?,
            mode: metadata.mode() & 0o7777,
            modified_seconds: metadata.mtime(),
            ..Default::default()
        };
        if metadata.is_symlink() {
            entry.link_target = text(&path.read_link()?)?;
        } else if metadata.is_file() {
            entry.digest = digest(fs::File::open(path)?.take(metadata.len()))?;
            self.files.insert(entry.digest.clone(), (path.to_owned(), metadata.len()));
        } else if !metadata.is_dir() {
            return Ok(());
        }
        self.entries.push(entry);
        Ok(())
    }
}

pub(super) fn digest(mut content: impl Read) -> io::Result<String> {
    let mut hash = Context::new(&SHA256);
    let mut buffer = vec![0; 64 << 10];
    while let length @ 1.. = content.read(&mut buffer)? {
        hash.update(&buffer[..length]);
    }
    let hex: String = hash.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok(format!("sha256:{hex}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_has_the_parents_of_exceptions_and_nothing_behind_links() {
        let root = tempfile::tempdir().unwrap();
        for name in ["logs/old/a", "logs/new/keep", "logs/new/drop", "main"] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "same").unwrap();
        }
        fs::write(root.path().join(".dockerignore"), ".*\r\nlogs/\r\n!**/keep\r\n").unwrap();
        std::os::unix::fs::symlink("logs", root.path().join("link")).unwrap();
        let scanned = scan(root.path(), None).unwrap();
        let mut paths: Vec<&str> = scanned.entries.iter().map(|entry| &*entry.path).collect();
        paths.sort_unstable();
        assert_eq!(paths, ["link", "logs", "logs/new", "logs/new/keep", "main"]);
        assert_eq!(scanned.files.len(), 1);
    }
}
