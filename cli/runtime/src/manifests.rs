//! Finds and reads the manifests that a command line names, and fills in their namespaces.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
};

use boss_base::{files, text};
use boss_gateway::manifests::{self, Parsed};
use boss_proto::{key::Key, kind::Kind, limits::MANIFEST_BYTES_MAX, manifest::Manifest, v1};

use crate::{Exit, Failure, Session, chain, terminal};

/// The extensions of the files in a directory that are treated as manifests.
const EXTENSIONS: &[&str] = &["yaml", "yml", "json"];

/// Reads the manifests of these paths, in order. Each error is a separate item, so that one bad
/// file does not hide the others. A file with any error yields no manifest at all.
pub fn read(paths: &[PathBuf]) -> Vec<Result<Manifest, Failure>> {
    reject_conflicting_duplicates(read_all(paths))
}

/// Fills in the object's namespace and returns its key.
pub fn resolve_key(object: &mut v1::Object, session: &Session) -> Result<Key, Failure> {
    let action = "cannot use a manifest";
    let kind = object.kind().ok_or_else(|| Failure::bad_input(action, "the manifest is empty"))?;
    let metadata =
        object.metadata_mut().ok_or_else(|| Failure::bad_input(action, "the manifest is empty"))?;
    let action = format!("cannot use the manifest of {}/{}", kind.plural(), metadata.name);
    if metadata.name.is_empty() {
        return Err(Failure::bad_input(action, "metadata.name is missing"));
    }
    resolve_namespace(kind, metadata, session, &action)?;
    object.key().ok_or_else(|| Failure::bad_input(action, "the manifest is empty"))
}

/// Fills in the namespace of an object that may have no name yet.
pub fn resolve_namespace(
    kind: Kind,
    metadata: &mut v1::ObjectMeta,
    session: &Session,
    action: &str,
) -> Result<(), Failure> {
    match (crate::discovery::is_namespaced(kind), metadata.namespace.is_empty()) {
        (true, true) => metadata.namespace.clone_from(&session.namespace),
        (true, false) if session.namespace_given && metadata.namespace != session.namespace => {
            let reason = format!(
                "metadata.namespace is {:?}, but the command line specifies {:?}",
                metadata.namespace, session.namespace
            );
            return Err(Failure::bad_input(action, reason)
                .with_hint("omit --namespace, or remove the namespace from the manifest"));
        }
        (false, false) => {
            return Err(Failure::bad_input(
                action,
                "metadata.namespace: this kind is not namespaced",
            ));
        }
        _ => {}
    }
    Ok(())
}

/// Expands each path to the directories below it, at any depth, that contain manifests. Hidden
/// directories and links to directories are skipped. A path without any manifest is kept, so that
/// reading it reports the error.
pub fn expand_recursively(paths: &[PathBuf]) -> Vec<PathBuf> {
    let expand = |path: &PathBuf| {
        let dirs = if path.is_dir() { dirs_with_manifests(path) } else { Vec::new() };
        if dirs.is_empty() { vec![path.clone()] } else { dirs }
    };
    paths.iter().flat_map(expand).collect()
}

fn dirs_with_manifests(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let subdirs = entries.filter(|entry| {
        entry.file_type().is_ok_and(|file_type| file_type.is_dir())
            && !entry.file_name().to_string_lossy().starts_with('.')
    });
    let subdirs: BTreeSet<_> = subdirs.map(|entry| entry.path()).collect();
    let is_empty = manifests_in(dir).is_ok_and(|files| files.is_empty());
    let this_dir = (!is_empty).then(|| dir.to_owned());
    this_dir
        .into_iter()
        .chain(subdirs.iter().flat_map(|inner| dirs_with_manifests(inner)))
        .collect()
}

/// Rejects objects that are defined twice with different contents, because the last one would
/// silently win. Identical copies, such as a Namespace repeated in each file, are allowed.
fn reject_conflicting_duplicates(
    results: Vec<Result<Manifest, Failure>>,
) -> Vec<Result<Manifest, Failure>> {
    let conflicting = manifests::conflicting_duplicates(results.iter().flatten());
    let is_unambiguous = |read: &Result<Manifest, Failure>| match read {
        Ok(manifest) => manifest.object.key().is_none_or(|key| !conflicting.contains(&key)),
        Err(_) => true,
    };
    let mut accepted: Vec<_> = results.into_iter().filter(is_unambiguous).collect();
    accepted.extend(conflicting.iter().map(|key| {
        let name = format!("{}/{}", key.kind.plural(), key.name);
        let reason = "the object is defined twice, with different contents";
        Err(Failure::bad_input(format!("cannot use {name}"), reason)
            .with_hint("remove one definition: both were skipped"))
    }));
    accepted
}

fn read_all(paths: &[PathBuf]) -> Vec<Result<Manifest, Failure>> {
    let mut results = Vec::new();
    for path in paths {
        if path.is_dir() {
            results.extend(read_directory(path));
        } else {
            let (read, skipped) = read_file(path);
            let is_empty = read.is_empty() && skipped == 0;
            results.extend(read);
            if is_empty {
                results.push(Err(Failure::bad_input(
                    read_action(path),
                    "the file contains no objects",
                )));
            }
        }
    }
    results
}

/// Like `read`, but returns only the objects.
pub fn objects(paths: &[PathBuf]) -> Vec<Result<v1::Object, Failure>> {
    let object = |read: Result<Manifest, Failure>| read.map(|manifest| manifest.object);
    read(paths).into_iter().map(object).collect()
}

/// Reads the manifests in a directory, in name order. Templating tools leave empty files behind,
/// which are ignored as long as other files contain objects.
fn read_directory(path: &Path) -> Vec<Result<Manifest, Failure>> {
    let files = match manifests_in(path) {
        Ok(files) => files,
        Err(error) => return vec![Err(Failure::new(Exit::Failed, read_action(path), error))],
    };
    let read: Vec<_> = files.iter().map(|file| read_file(file)).collect();
    let skipped: usize = read.iter().map(|(_, skipped)| skipped).sum();
    let results: Vec<_> = read.into_iter().flat_map(|(read, _)| read).collect();
    if !results.is_empty() || skipped > 0 {
        return results;
    }
    let reason = match files.len() {
        0 => "the directory has no .yaml, .yml or .json file",
        _ => "the files in the directory contain no objects",
    };
    vec![Err(Failure::bad_input(read_action(path), reason))]
}

fn manifests_in(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir)?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    // A dangling link is kept, so that reading it reports the error.
    files.retain(|file| !file.is_dir() && is_manifest(file));
    files.sort();
    Ok(files)
}

fn is_manifest(file: &Path) -> bool {
    let text =
        |part: Option<&std::ffi::OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let extension = text(file.extension()).unwrap_or_default().to_ascii_lowercase();
    // The backup and metadata files of editors and macOS have the same extension.
    let is_auxiliary = text(file.file_name()).is_some_and(|name| name.starts_with(['.', '~']));
    EXTENSIONS.contains(&&*extension) && !is_auxiliary
}

/// Returns a file's manifests, and the number of objects that were skipped because they have no
/// effect in Boss.
fn read_file(path: &Path) -> (Vec<Result<Manifest, Failure>>, usize) {
    let text = match read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let failure = Failure::bad_input(read_action(path), "no such file");
            return (vec![Err(failure)], 0);
        }
        Err(error) => {
            let failure = Failure::new(Exit::BadInput, read_action(path), chain(&error));
            return (vec![Err(failure)], 0);
        }
    };
    let Parsed { mut manifests, mut errors, warnings, skipped } = manifests::parse(&text);
    manifests.retain_mut(|manifest| {
        crate::discovery::resolve(&mut manifest.object)
            .map_err(|reason| errors.push(reason))
            .is_ok()
    });
    for warning in warnings {
        terminal::note(&format!("warning: {}", crate::output::clean(&warning)));
    }
    if errors.is_empty() {
        return (manifests.into_iter().map(Ok).collect(), skipped);
    }
    let advice = match manifests.len() {
        0 => None,
        1 => Some("fix the error: the other object in the file was skipped too".to_owned()),
        others => Some(format!("fix the error: the other {others} objects were skipped too")),
    };
    let failure = |error: String| Failure {
        hint: advice.clone(),
        ..Failure::bad_input(read_action(path), error)
    };
    (errors.into_iter().map(failure).map(Err).collect(), skipped)
}

fn read_action(path: &Path) -> String {
    match path.to_str() {
        Some("-") => "cannot read standard input".to_owned(),
        _ => format!("cannot read {}", path.display()),
    }
}

/// Reads a user-written text file, or standard input for `-`.
pub fn read_text(path: &Path) -> io::Result<String> {
    let bytes = if path == Path::new("-") {
        read_input()?
    } else {
        files::read_bounded(path, MANIFEST_BYTES_MAX)?
    };
    text::decode(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn read_input() -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().lock().take(MANIFEST_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: { name: NAME }\n";

    fn names(paths: &[PathBuf]) -> Vec<Result<String, Exit>> {
        let name = |object: v1::Object| object.metadata().unwrap().name.clone();
        objects(paths)
            .into_iter()
            .map(|found| found.map(name).map_err(|failure| failure.exit))
            .collect()
    }

    #[test]
    fn the_manifests_of_a_directory_are_read_in_name_order() {
        let directory = tempfile::tempdir().unwrap();
        for (file, name) in
            [("b.yaml", "two"), ("a.yml", "one"), ("c.json.bak", "no"), ("README.md", "no")]
        {
            fs::write(directory.path().join(file), POD.replace("NAME", name)).unwrap();
        }
        assert_eq!(names(&[directory.path().to_owned()]), [Ok("one".into()), Ok("two".into())]);
    }

    #[test]
    fn a_bad_file_yields_no_objects_and_does_not_hide_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let bad = directory.path().join("bad.yaml");
        let good = directory.path().join("good.yaml");
        fs::write(&good, POD.replace("NAME", "two")).unwrap();
        let missing = directory.path().join("missing.yaml");
        for rest in [
            "kind: Pot\n",
            "a: [b\n",
            "apiVersion: boss.dev/v1\nkind: Pod\nspec: {x: 1}\n",
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {name: A_b}\n",
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {name: a, namespace: A b}\n",
            "apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {name: a, labels: {a: -}}\n",
        ] {
            fs::write(&bad, format!("{}---\n{rest}", POD.replace("NAME", "one"))).unwrap();
            let found = names(&[bad.clone(), missing.clone(), good.clone()]);
            assert_eq!(
                found,
                [Err(Exit::BadInput), Err(Exit::BadInput), Ok("two".into())],
                "{rest}"
            );
        }
    }

    #[test]
    fn empty_files_are_an_error_unless_their_directory_has_other_objects() {
        let directory = tempfile::tempdir().unwrap();
        let dir = [directory.path().to_owned()];
        assert_eq!(names(&dir), [Err(Exit::BadInput)]);
        let file = directory.path().join("x.yaml");
        fs::write(&file, "# nothing\n").unwrap();
        assert_eq!(names(std::slice::from_ref(&file)), [Err(Exit::BadInput)]);
        assert_eq!(names(&dir), [Err(Exit::BadInput)]);
        // Typical file names from Windows and macOS.
        fs::write(directory.path().join("y.YAML"), POD.replace("NAME", "one")).unwrap();
        fs::write(directory.path().join("._y.YAML"), [0xff, 0x00]).unwrap();
        assert_eq!(names(&dir), [Ok("one".into())]);
        std::os::unix::fs::symlink("gone.yaml", directory.path().join("z.yaml")).unwrap();
        assert_eq!(names(&dir), [Ok("one".into()), Err(Exit::BadInput)], "a dangling link");
    }

    #[test]
    fn an_object_that_is_defined_twice_must_be_identical() {
        let directory = tempfile::tempdir().unwrap();
        let namespace = "apiVersion: boss.dev/v1\nkind: Namespace\nmetadata: {name: a}\n---\n";
        let write =
            |file: &str, text: String| fs::write(directory.path().join(file), text).unwrap();
        write("a.yaml", format!("{namespace}{}", POD.replace("NAME", "one")));
        write("b.yaml", format!("{namespace}{}", POD.replace("NAME", "two")));
        // Typical backup files of editors.
        write(".a.yaml", POD.replace("NAME", "one, labels: {a: b}"));
        write("~a.yaml", POD.replace("NAME", "one, labels: {a: c}"));
        let dir = [directory.path().to_owned()];
        assert!(names(&dir).iter().all(Result::is_ok));
        write("old.yaml", POD.replace("NAME", "one, labels: {a: b}"));
        let found = names(&dir);
        assert_eq!(found.iter().filter(|found| found.is_err()).count(), 1);
        assert!(!found.contains(&Ok("one".into())) && found.contains(&Ok("two".into())));
    }

    #[test]
    fn byte_order_marks_crlf_and_utf16_are_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("x.yaml");
        let text = format!("\u{feff}{}", POD.replace("NAME", "one").replace('\n', "\r\n"));
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into_bytes(), utf16] {
            fs::write(&file, bytes).unwrap();
            assert_eq!(names(std::slice::from_ref(&file)), [Ok("one".into())]);
        }
        fs::write(&file, b"a: caf\xe9\n").unwrap();
        assert_eq!(names(&[file]), [Err(Exit::BadInput)]);
    }

    #[test]
    fn nested_directories_are_read_on_request() {
        let directory = tempfile::tempdir().unwrap();
        for (dir, name) in [("b", "two"), ("a/deep", "one"), (".git", "no")] {
            let dir = directory.path().join(dir);
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("pod.yaml"), POD.replace("NAME", name)).unwrap();
        }
        let found = names(&expand_recursively(&[directory.path().to_owned()]));
        assert_eq!(found, [Ok("one".into()), Ok("two".into())]);
    }
}
