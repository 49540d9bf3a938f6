//! Applies `COPY`, `ADD` and `WORKDIR` to a file tree, by the rules of BuildKit.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
};

use boss_dockerfile::{Copy, CopySource, apply_mode};

use super::{
    download,
    extract::{self, TempFiles},
    owner::Owner,
    path_error,
    select::{self, Selection},
    tree::{Entry, Kind, Tree},
};
use crate::{Digest, digest::Hashing};

const DIRECTORY_MODE: u32 = 0o755;

/// The inputs of a `COPY` or `ADD`.
pub(super) struct Inputs<'a> {
    /// The build context, stage or image to copy from.
    pub(super) source: &'a Tree,
    /// The writable layer of the sandbox that has downloaded the URLs.
    pub(super) downloads: &'a Tree,
    pub(super) now_s: i64,
}

/// Creates a directory and its parents.
pub(super) fn mkdir(mut tree: Tree, path: &str, owner: &str, now_s: i64) -> io::Result<Tree> {
    let owner = Owner::parse(owner, &tree)?;
    let path = tree.resolve(Path::new(path))?;
    tree.create_dirs(&path, DIRECTORY_MODE, owner, now_s)?;
    Ok(tree)
}

/// Returns a tree whose entries are the new layer.
pub(super) fn apply(
    parent: Tree,
    copy: &Copy,
    inputs: &Inputs<'_>,
    temp_files: &mut TempFiles,
) -> io::Result<Tree> {
    let owner = Owner::parse(&copy.owner, &parent)?;
    // BuildKit ignores --link together with --chmod.
    let tree = if copy.link && copy.mode.is_empty() { Tree::default() } else { parent };
    let mut copier = Copier { tree, copy, owner, now_s: inputs.now_s, temp_files };
    for (index, source) in copy.sources.iter().enumerate() {
        match source {
            CopySource::Path { pattern, unpack } => {
                select::for_each(inputs.source, copy, pattern, |found| copier.add(found, *unpack))?;
            }
            CopySource::Inline { name, content } => {
                let (mut file, kind) = copier.temp_files.create()?;
                file.write_all(content.as_bytes())?;
                copier.add(single_file(name, Entry::new(kind, 0o644, inputs.now_s)), false)?;
            }
            CopySource::Url { name, checksum, unpack, .. } => {
                let entry = downloaded(inputs.downloads, index, checksum)?;
                // An unchanged download must give the same layer, or later steps miss the cache.
                copier.now_s = entry.attributes.modified.tv_sec;
                copier.add(single_file(name, entry), *unpack)?;
            }
        }
    }
    Ok(copier.tree)
}

fn single_file(name: &str, entry: Entry) -> Selection {
    let name = Path::new(name).file_name().unwrap_or("__unnamed__".as_ref()).to_owned();
    Selection { name, entry, contents: Tree::default() }
}

fn downloaded(downloads: &Tree, index: usize, checksum: &str) -> io::Result<Entry> {
    let entry = downloads.get(&download::file_name(index))?;
    let Some(Entry { kind: Kind::File { data, .. }, attributes }) = entry else {
        return Err(io::Error::other("the download has failed: see the step's output"));
    };
    if !checksum.is_empty() {
        let expected: Digest = checksum.parse().map_err(io::Error::other)?;
        let actual = Hashing::new(File::open(&data)?, &expected).finish(&expected)?;
        if actual != expected {
            return Err(io::Error::other(format!(
                "the download has the checksum {actual}, not {checksum}: check the URL and --checksum"
            )));
        }
    }
    Ok(Entry::new(Kind::File { data, inode: None }, 0o600, attributes.modified.tv_sec))
}

struct Copier<'a> {
    tree: Tree,
    copy: &'a Copy,
    owner: Owner,
    now_s: i64,
    temp_files: &'a mut TempFiles,
}

impl Copier<'_> {
    fn add(&mut self, selection: Selection, unpack: bool) -> io::Result<()> {
        let Selection { name, entry, contents } = selection;
        let mut target = self.tree.resolve(Path::new(&self.copy.destination))?;
        if let Kind::File { data, .. } = &entry.kind
            && unpack
            && extract::is_archive(data)
        {
            self.create_dirs(&target, DIRECTORY_MODE)?;
            return extract::extract(data, &mut self.tree, &target, self.owner, self.temp_files)
                .map_err(|error| path_error(Path::new(&name), format!("cannot extract: {error}")));
        }
        // New parent directories get an octal --chmod under Docker's umask, but not a symbolic one.
        let is_octal = self.copy.mode.starts_with(|first: char| first.is_ascii_digit());
        let octal = u32::from_str_radix(&self.copy.mode, 8).ok().filter(|_| is_octal);
        let parent_mode = octal.map_or(DIRECTORY_MODE, |mode| mode & DIRECTORY_MODE);
        if entry.is_dir() {
            self.create_dirs(&target, parent_mode)?;
            let mut entries = contents.entries().iter();
            return entries
                .try_for_each(|(path, entry)| self.put(&target.join(path), entry.clone()));
        }
        let is_directory = self.tree.get(&target)?.is_some_and(|existing| existing.is_dir());
        if is_directory || self.copy.destination.ends_with('/') {
            target.push(name);
        }
        self.create_dirs(target.parent().unwrap_or(Path::new("")), parent_mode)?;
        self.put(&target, entry)
    }

    fn create_dirs(&mut self, path: &Path, mode: u32) -> io::Result<()> {
        self.tree.create_dirs(path, mode, self.owner, self.now_s)
    }

    fn put(&mut self, path: &Path, mut entry: Entry) -> io::Result<()> {
        if self.tree.get(path)?.is_some_and(|existing| existing.is_dir() != entry.is_dir()) {
            let problem = if entry.is_dir() {
                "cannot copy a directory over a file or symbolic link"
            } else {
                "cannot copy a file over a directory"
            };
            return Err(path_error(path, format!("{problem}: remove it first")));
        }
        if !matches!(entry.kind, Kind::Symlink(_)) {
            let mode = apply_mode(&self.copy.mode, entry.attributes.mode, entry.is_dir());
            entry.attributes.mode = mode.ok_or_else(|| io::Error::other("invalid --chmod"))?;
        }
        self.tree.insert(path, self.owner.apply(entry))
    }
}
