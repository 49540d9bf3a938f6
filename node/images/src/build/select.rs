//! Finds the files that a source of `COPY` or `ADD` selects. The copy and its cache key both use
//! this, so the key covers exactly what is copied.

use std::{
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use boss_dockerfile::{Copy, Patterns, has_wildcards, matches};

use super::{
    path_error,
    tree::{Entry, Tree},
};

/// The limit for one source. Symbolic links let each of its matches visit the whole tree.
const VISITED_MAX: usize = if cfg!(test) { 10_000 } else { 4_000_000 };

/// One match of a source.
pub(super) struct Selection {
    /// The file name before symbolic links are followed.
    pub(super) name: OsString,
    pub(super) entry: Entry,
    /// The selected contents of a directory.
    pub(super) contents: Tree,
}

/// Calls `visit` for each match. Wildcards may match nothing, but a plain path must exist.
pub(super) fn for_each(
    tree: &Tree,
    copy: &Copy,
    pattern: &str,
    mut visit: impl FnMut(Selection) -> io::Result<()>,
) -> io::Result<()> {
    let (pattern, include) = match pattern.split_once("/./") {
        _ if !copy.parents => (pattern, ""),
        Some(parts) => parts,
        None => ("/", pattern.trim_matches('/')),
    };
    let filter = Filter::new(include, &copy.exclude);
    let mut visited = 0;
    for path in expand(tree, pattern)? {
        if !include.is_empty() && !has_wildcards(include) {
            find(tree, &path.join(include))?;
        }
        visit(select(tree, &path, &filter, &mut visited)?)?;
    }
    Ok(())
}

/// Selects a path with all its contents.
pub(super) fn all(tree: &Tree, path: &Path) -> io::Result<Selection> {
    select(tree, path, &Filter::new("", &[]), &mut 0)
}

/// Chooses among the contents of a directory.
struct Filter {
    include: Option<Patterns>,
    /// The components of the include pattern before its first wildcard.
    prefix: PathBuf,
    exclude: Patterns,
}

impl Filter {
    fn new(include: &str, exclude: &[String]) -> Self {
        Self {
            include: (!include.is_empty()).then(|| Patterns::new([include])),
            prefix: include.split('/').take_while(|part| !has_wildcards(part)).collect(),
            exclude: Patterns::new(exclude),
        }
    }

    fn may_accept_below(&self, dir: &Path) -> bool {
        dir.starts_with(&self.prefix) || self.prefix.starts_with(dir)
    }

    fn accepts(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        self.include.as_ref().is_none_or(|include| include.matches(&path))
            && !self.exclude.matches(&path)
    }
}

fn expand(tree: &Tree, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let parts: Vec<&str> = pattern.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let Some(first_wildcard) = parts.iter().position(|part| has_wildcards(part)) else {
        return Ok(vec![pattern.into()]);
    };
    let (literal, wildcards) = parts.split_at(first_wildcard);
    let mut paths = vec![tree.resolve(&literal.iter().collect::<PathBuf>())?];
    for part in wildcards {
        for dir in std::mem::take(&mut paths) {
            let names = tree.list(&dir)?.into_iter().map(|(name, _)| name);
            let matching = names.filter(|name| matches(part, &name.to_string_lossy()));
            paths.extend(matching.map(|name| dir.join(name)));
        }
    }
    Ok(paths)
}

fn find(tree: &Tree, path: &Path) -> io::Result<(PathBuf, Entry)> {
    let resolved = tree.resolve(path)?;
    let problem = match tree.get(&resolved)? {
        Some(entry) => return Ok((resolved, entry)),
        None if Path::new("/").join(path) == Path::new("/").join(resolved) => {
            "not found: check that it is in the build context or source stage, and not in .dockerignore"
        }
        None => {
            "not found: a symbolic link cannot lead out of the build context or source stage; move its target inside"
        }
    };
    Err(path_error(path, problem))
}

fn select(tree: &Tree, path: &Path, filter: &Filter, visited: &mut usize) -> io::Result<Selection> {
    let (root, entry) = find(tree, path)?;
    let mut contents = Tree::default();
    let mut pending = Vec::from_iter(entry.is_dir().then(PathBuf::new));
    while let Some(dir) = pending.pop() {
        for (name, child) in tree.list(&root.join(&dir))? {
            *visited += 1;
            if *visited > VISITED_MAX {
                return Err(path_error(
                    path,
                    "the source matches too many files: name fewer, or use .dockerignore",
                ));
            }
            let relative = dir.join(name);
            if child.is_dir() && filter.may_accept_below(&relative) {
                pending.push(relative.clone());
            }
            if filter.accepts(&relative) {
                add_parents(tree, &root, &dir, &mut contents)?;
                contents.insert(&relative, child)?;
            }
        }
    }
    Ok(Selection { name: path.file_name().unwrap_or_default().to_owned(), entry, contents })
}

/// Adds the directories that the filter has rejected, but that contain an accepted file.
fn add_parents(tree: &Tree, root: &Path, dir: &Path, contents: &mut Tree) -> io::Result<()> {
    let is_missing =
        |dir: &&Path| dir.file_name().is_some() && !contents.entries().contains_key(*dir);
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    missing
        .into_iter()
        .rev()
        .try_for_each(|dir| contents.insert(dir, find(tree, &root.join(dir))?.1))
}
