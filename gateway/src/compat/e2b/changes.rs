//! The changes in a watched directory. E2B's protocol cannot tell a client that it has missed some, as
//! after a move of the sandbox, so those are found by comparing listings.

use std::{collections::BTreeMap, path::Path};

use boss_client::sandbox::{Error, Files};
use boss_proto::v1::{FileEvent, FileInfo, file_event::Type, file_info};
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use super::retry::retry;

/// Bounds the memory of a watch. With more entries, missed changes are an error.
const ENTRIES_MAX: usize = 20_000;

/// The entries below a directory, by relative path. `None` if one has changed since the listing.
#[derive(Debug, PartialEq)]
struct Listing(BTreeMap<String, Option<Version>>);

#[derive(Debug, Clone, Copy, PartialEq)]
enum Version {
    Directory,
    /// The size, and the modification time in seconds and nanoseconds.
    File(u64, i64, u32),
}

/// Starts a watch. It reports `Overflow` only if the directory cannot be listed.
pub(super) async fn watch(
    files: Files,
    path: String,
    recursive: bool,
) -> Result<BoxStream<'static, Result<FileEvent, Error>>, Error> {
    let watch = retry(|| files.watch(&path, recursive)).await?;
    let depth = if recursive { u32::MAX } else { 1 };
    let listing = Listing::read(&files, &path, depth).await;
    let batches = stream::try_unfold((watch, listing), move |(mut watch, listing)| {
        let (files, path) = (files.clone(), path.clone());
        Box::pin(async move {
            let event = watch.next().await?;
            let (events, listing) = match listing {
                Some(old) if event.r#type() == Type::Overflow => {
                    let new = Listing::read(&files, &path, depth).await;
                    (new.as_ref().map_or_else(|| vec![event], |new| old.changes_to(new)), new)
                }
                listing => {
                    let listing = listing.and_then(|listing| listing.after(&event));
                    (vec![event], listing)
                }
            };
            Ok::<_, Error>(Some((stream::iter(events).map(Ok), (watch, listing))))
        })
    });
    Ok(batches.try_flatten().boxed())
}

impl Listing {
    async fn read(files: &Files, path: &str, depth: u32) -> Option<Self> {
        let infos = retry(|| files.list(path, depth)).await.ok()?;
        let entry = |info: &FileInfo| {
            let version = match info.r#type() {
                file_info::Type::Directory => Version::Directory,
                _ => Version::File(info.size, info.modified_seconds, info.modified_nanos),
            };
            let name = Path::new(&info.path).strip_prefix(path).ok()?.to_str()?;
            Some((name.to_owned(), Some(version)))
        };
        (infos.len() <= ENTRIES_MAX).then_some(())?;
        infos.iter().map(entry).collect::<Option<_>>().map(Self)
    }

    /// Records an event that the client has received.
    fn after(mut self, event: &FileEvent) -> Option<Self> {
        if matches!(event.r#type(), Type::Remove | Type::Rename) {
            // The character after the slash ends the range of the descendants.
            let descendants = format!("{}/", event.path)..format!("{}0", event.path);
            self.0.extract_if(descendants, |_, _| true).for_each(drop);
            self.0.remove(&event.path);
        } else if !event.path.is_empty() {
            self.0.insert(event.path.clone(), None);
        }
        (self.0.len() <= ENTRIES_MAX).then_some(self)
    }

    fn changes_to(&self, new: &Self) -> Vec<FileEvent> {
        let event =
            |path: &String, kind: Type| FileEvent { path: path.clone(), r#type: kind.into() };
        let removed = self.0.keys().rev().filter(|path| !new.0.contains_key(*path));
        let mut events: Vec<_> = removed.map(|path| event(path, Type::Remove)).collect();
        for (path, version) in &new.0 {
            let old = self.0.get(path);
            events.extend(old.is_none().then(|| event(path, Type::Create)));
            let is_written = match version {
                Some(Version::File(size, ..)) => old.map_or(*size > 0, |old| old != version),
                _ => false,
            };
            events.extend(is_written.then(|| event(path, Type::Write)));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(entries: &[(&str, u64)]) -> Listing {
        let version = |size| Some(Version::File(size, 0, 0));
        Listing(entries.iter().map(|(path, size)| ((*path).to_owned(), version(*size))).collect())
    }

    #[test]
    fn missed_changes_are_those_that_no_event_has_reported() {
        let event =
            |path: &str, kind: Type| FileEvent { path: path.to_owned(), r#type: kind.into() };
        let old = listing(&[("d", 0), ("d.txt", 1), ("d/a", 1), ("grown", 1), ("same", 1)]);
        let old = old.after(&event("d", Type::Rename)).unwrap();
        let old = old.after(&event("seen", Type::Create)).unwrap();
        let new = listing(&[("empty", 0), ("grown", 2), ("new", 1), ("same", 1), ("seen", 1)]);
        let expected = [
            event("d.txt", Type::Remove),
            event("empty", Type::Create),
            event("grown", Type::Write),
            event("new", Type::Create),
            event("new", Type::Write),
            event("seen", Type::Write),
        ];
        assert_eq!(old.changes_to(&new), expected);
    }
}
