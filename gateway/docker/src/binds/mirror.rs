//! Synchronizes one mount: scans what has changed on either side, and carries out the plan.

mod contents;
mod modes;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use boss_client::sandbox::{Error, Files};
use boss_proto::v1::file_event::Type;
use futures_util::{StreamExt, future::try_join_all, stream};

use self::{
    contents::Evidence,
    modes::{KnownModes, MODES},
};
use super::{
    Bind, Failure, INCOMPLETE,
    local::{Local, copied_mode},
    nesting,
    plan::{self, Action, Base, Entry, Modes, Tree, ancestors, below},
    remote::Remote,
    trash::Trash,
    watcher::Watcher,
};
use crate::{container::Container, engine::Engine, events};

/// With more changed paths than this, the whole mount is scanned.
const CHANGED_PATHS_MAX: usize = 32;
/// The extension of the journal's file.
const JOURNAL: &str = "journal";
const CONCURRENT_DOWNLOADS: usize = 8;
/// A conflict or a changed type needs a second round. Later changes wait for the next call.
const ROUNDS_MAX: usize = 3;

type Actions = BTreeMap<String, Action>;

pub(super) struct Mirror<'a> {
    engine: &'a Engine,
    container: &'a Container,
    index: usize,
    bind: Bind,
    local: Arc<Local>,
    remote: Remote,
    watcher: Arc<Watcher>,
    base: Base,
    modes: KnownModes,
    /// The file that holds the base in the volume, once this has written it.
    base_entry: Option<Entry>,
    is_saved: bool,
    /// The paths for which the saved base is outdated by writes of this side.
    journal: BTreeSet<String>,
    changed: BTreeSet<String>,
    evidence: Evidence,
    /// The container's files that this call has failed to copy, with the reason.
    uncopied: BTreeMap<String, String>,
    /// That of the current round.
    trash: Trash,
}

impl<'a> Mirror<'a> {
    pub(super) fn new(
        (engine, container): (&'a Engine, &'a Container),
        (binds, index): (&[Bind], usize),
        files: Files,
        watcher: Arc<Watcher>,
    ) -> Self {
        let bind = binds[index].clone();
        let local = Arc::new(Local::new(&bind, nesting::covered(&container.pod, binds, &bind)));
        Self {
            engine,
            container,
            index,
            evidence: Evidence::default(),
            uncopied: BTreeMap::new(),
            trash: Trash::new(engine, container, &bind),
            changed: [local.top()].into(),
            local,
            remote: Remote::new(files, index, &bind),
            bind,
            watcher,
            base: Base::new(),
            modes: KnownModes::new(),
            base_entry: None,
            is_saved: true,
            journal: BTreeSet::new(),
        }
    }

    /// Whether the node reports the container's changes that must be copied.
    pub(super) fn is_watched(&self) -> bool {
        !self.bind.is_file || self.bind.read_only
    }

    pub(super) fn mark_changed(&mut self, path: String) {
        if self.changed.len() >= CHANGED_PATHS_MAX {
            self.mark_all_changed();
        } else if !self.changed.contains("") && (!self.bind.is_file || path == self.local.top()) {
            self.changed.insert(path);
        }
    }

    /// Notes an event of the container.
    pub(super) fn mark_event(&mut self, path: &str, kind: Type) {
        let path = if self.bind.is_file { self.local.top() } else { path.to_owned() };
        self.evidence.add_event(&path, kind);
        self.mark_changed(path);
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.changed = [self.local.top()].into();
    }

    /// Synchronizes the paths that are marked as changed. `has_exited` also checks the files that
    /// the container may have mapped, and fails if one of its files was not copied.
    pub(super) async fn synchronize(&mut self, has_exited: bool) -> crate::error::Result<()> {
        self.is_saved &= !self.evidence.set_exited(has_exited);
        self.uncopied.clear();
        for _ in 0..ROUNDS_MAX {
            if self.changed.is_empty() {
                break;
            }
            if let Err(failure) = self.round().await {
                self.mark_all_changed();
                return Err(failure.to_error(&self.bind.target));
            }
        }
        let Some((path, problem)) = self.uncopied.first_key_value().filter(|_| has_exited) else {
            return Ok(());
        };
        let mut error =
            crate::error::Error::internal(format!("cannot copy {}: {problem}", self.target(path)));
        error.status = INCOMPLETE;
        Err(error)
    }

    /// The number of entries that [`Self::save`] would write.
    pub(super) fn unsaved_entries(&self) -> Option<usize> {
        (!self.is_saved).then_some(self.base.len())
    }

    /// Writes the base into the volume, for the next task.
    pub(super) async fn save(&mut self) -> Result<(), Error> {
        if !self.is_saved && self.has_same_volume().await? {
            self.evidence.save(&self.remote).await?;
            if !self.modes.is_empty() {
                self.remote.save_json(MODES, &self.modes).await?;
            }
            self.base_entry = self.remote.save_base(&self.base).await?;
            if !self.journal.is_empty() {
                self.journal.clear();
                self.remote.save_json(JOURNAL, &self.journal).await?;
            }
            self.is_saved = true;
        }
        Ok(())
    }

    /// If the volume was lost or restored, prepares to start again from what it holds.
    async fn has_same_volume(&mut self) -> Result<bool, Error> {
        let is_same =
            self.base_entry.is_some() && self.remote.base_entry().await? == self.base_entry;
        if !is_same {
            (self.base_entry, self.is_saved) = (None, true);
            self.mark_all_changed();
        }
        Ok(is_same)
    }

    async fn round(&mut self) -> Result<(), Failure> {
        if self.base_entry.is_none() {
            self.base = self.remote.load_base().await?;
            self.journal = self.remote.load_json(JOURNAL).await?;
            self.modes = self.remote.load_json(MODES).await?;
            self.is_saved &= !self.evidence.load(&self.remote).await?;
            self.base.retain(|path, _| !self.journal.contains(path));
            self.base_entry = self.remote.base_entry().await?;
            if self.base_entry.is_none() && !self.bind.is_file {
                self.copy_directory_access().await?;
            }
            if self.base.is_empty() {
                self.base_entry = self.remote.save_base(&self.base).await?;
            }
        }
        self.trash = Trash::new(self.engine, self.container, &self.bind);
        let scope = plan::scope(&self.base, &std::mem::take(&mut self.changed));
        let (local, remote) = tokio::join!(self.scan_local(&scope), self.scan_remote(&scope));
        let ((local, local_modes), (mut remote, remote_modes)) = (local?, remote?);
        if !self.bind.is_file {
            self.copy_modes(&scope, &local_modes, &remote_modes).await?;
        }
        if self.bind.is_file && !self.prepare_file(&local, &mut remote)? {
            return Ok(());
        }
        self.compare_contents(&scope, &local, &mut remote).await?;
        let mut actions = plan::plan(&self.base, &scope, (&local, &remote), self.bind.read_only);
        for dir in self.local.mount_point_parents() {
            if actions.get(dir) == Some(&Action::RemoveRemote) {
                actions.remove(dir);
            }
        }
        let writes_here =
            |action: &Action| matches!(action, Action::Download | Action::RemoveLocal);
        if actions.is_empty()
            || (actions.values().any(writes_here) && !self.has_same_volume().await?)
        {
            return Ok(());
        }
        self.is_saved = false;
        for path in with(&actions, Action::Record) {
            self.record(path, local.get(path).cloned().zip(remote.get(path).cloned()));
        }
        self.resolve_conflicts(&actions, &local, &remote).await?;
        let (replaced, deleted): (Vec<_>, Vec<_>) = outermost(&actions, Action::RemoveLocal)
            .into_iter()
            .partition(|top| remote.contains_key(*top));
        self.remove_local(replaced, &local, &remote).await?;
        self.add_to_journal(&actions).await?;
        self.remove_remote(&actions).await?;
        let downloads = with(&actions, Action::Download);
        let downloads =
            downloads.map(|path| (path.clone(), local.get(path).cloned(), remote[path].clone()));
        self.download_all(downloads.collect()).await?;
        // A program deletes its input once it has written its output, so the output must arrive first.
        self.remove_local(deleted, &local, &remote).await?;
        let uploads =
            with(&actions, Action::Upload).map(|path| (path.clone(), local[path].clone()));
        self.upload(uploads.collect(), &scope).await
    }

    /// Sets the owner and mode of the directories that the node has created in a new volume.
    async fn copy_directory_access(&self) -> Result<(), Failure> {
        for path in self.local.mount_point_parents().into_iter().rev().chain([""]) {
            if let Ok(mode) = self.local.directory_mode(path) {
                self.remote.copy_access(self.local.owner()?, path, mode).await?;
            }
        }
        Ok(())
    }

    /// Records the planned writes in the volume. The next task would otherwise take them for the
    /// container's, and repeat them on a directory that was moved back meanwhile.
    async fn add_to_journal(&mut self, actions: &Actions) -> Result<(), Error> {
        let written = with(actions, Action::Upload).chain(with(actions, Action::RemoveRemote));
        let mut journal = self.journal.clone();
        journal.extend(written.filter(|path| self.base.contains_key(*path)).cloned());
        if journal.len() > self.journal.len() && !self.bind.is_file && !self.bind.read_only {
            self.remote.save_json(JOURNAL, &journal).await?;
            self.journal = journal;
        }
        Ok(())
    }

    /// A few files that were edited in place keep their inode in the container too.
    async fn upload(&mut self, mut entries: Tree, scope: &[String]) -> Result<(), Failure> {
        entries.keys().for_each(|path| self.evidence.forget(path));
        if self.bind.is_file && !entries.is_empty() {
            self.base.extend(self.remote.overwrite(&self.local, &self.local.top()).await?);
            return Ok(());
        }
        let is_edited = |(path, entry): &(&String, &Entry)| {
            self.base.get(*path).is_some_and(|(old, _)| old.has_inode_of(entry))
        };
        let edited = entries.iter().filter(is_edited).take(CHANGED_PATHS_MAX);
        for path in edited.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            // A running program cannot be overwritten, but it can be replaced.
            if let Ok(written) = self.remote.overwrite(&self.local, &path).await {
                self.base.extend(written);
                entries.remove(&path);
            }
        }
        if !entries.is_empty() {
            let uploaded = self.remote.upload(&self.local, entries).await?;
            self.record_upload(uploaded, scope).await?;
        }
        Ok(())
    }

    async fn scan_local(&self, scope: &[String]) -> io::Result<(Tree, Modes)> {
        let (watcher, index, paths) = (Arc::clone(&self.watcher), self.index, scope.to_vec());
        let scan = self.blocking(move |local| {
            let modes = RefCell::new(Modes::new());
            let tree = local.scan(&paths, &|dir, path| {
                watcher.add(index, dir, path);
                if let Ok(stat) = rustix::fs::fstat(dir) {
                    modes.borrow_mut().insert(path.to_owned(), copied_mode(stat.st_mode));
                }
            })?;
            Ok((tree, modes.into_inner()))
        });
        scan.await
    }

    async fn scan_remote(&self, scope: &[String]) -> Result<(Tree, Modes), Error> {
        let scans = try_join_all(scope.iter().map(|top| self.remote.scan(top))).await?;
        let (trees, modes): (Vec<_>, Vec<_>) = scans.into_iter().unzip();
        let tree = trees.into_iter().flatten().filter(|(path, _)| !self.local.is_covered(path));
        Ok((tree.collect(), modes.into_iter().flatten().collect()))
    }

    /// A mounted file is never removed on either side. It replaces the empty file that the node has
    /// created, or that of the image, which is older than any upload. Returns whether there is a
    /// file to synchronize.
    fn prepare_file(&mut self, local: &Tree, remote: &mut Tree) -> io::Result<bool> {
        let (name, is_in_volume) = (self.local.top(), self.bind.is_file_in_volume);
        let is_ours = match (self.base.get(&name), remote.get(&name)) {
            (Some((_, Entry::File(uploaded))), Some(Entry::File(now))) => {
                is_in_volume || now.modified >= uploaded.modified
            }
            (None, Some(Entry::File(now))) => is_in_volume && now.size > 0,
            (_, Some(Entry::Directory)) if is_in_volume => {
                let problem =
                    "the node has mounted a directory instead of a file: upgrade the node";
                return Err(io::Error::other(problem));
            }
            _ => false,
        };
        self.base.retain(|path, _| is_ours && *path == name);
        remote.retain(|_, _| is_ours);
        Ok(matches!(local.get(&name), Some(Entry::File(_))))
    }

    /// Gives the container's version another name, unless the contents are equal. The next round
    /// copies both.
    async fn resolve_conflicts(
        &mut self,
        actions: &Actions,
        local: &Tree,
        remote: &Tree,
    ) -> Result<(), Failure> {
        let conflicts = with(actions, Action::Conflict).cloned().collect();
        for (path, hash) in self.common_hashes(conflicts, local, remote).await {
            let path = &path;
            if let Some(Some(hash)) = self.tolerate(path, hash)? {
                self.record(
                    path,
                    Some((local[path].clone(), remote[path].clone().with_hash(hash))),
                );
                continue;
            }
            if self.bind.is_file {
                self.resolve_file_conflict(path).await?;
                continue;
            }
            let suffix = format!(".conflict-{:06x}", self.engine.clock.random_u64() >> 40);
            let from = self.remote.path(path);
            let renamed = self.remote.files().rename(&from, &format!("{from}{suffix}")).await;
            if self.tolerate(path, renamed.map_err(Failure::from))?.is_some() {
                let problem = format!(
                    "both sides have changed it; the container's version ends with {suffix}"
                );
                self.report("conflict", path, &problem);
                self.forget_tree(path);
                self.mark_changed(format!("{path}{suffix}"));
            }
        }
        Ok(())
    }

    /// The mount would follow a renamed file, so the container's version goes to the trash.
    async fn resolve_file_conflict(&mut self, path: &str) -> Result<(), Failure> {
        let mut copy = tokio::fs::File::from_std(self.trash.create(path)?);
        self.remote.read(path, &mut copy).await?;
        let location = self.trash.location(path);
        let problem = format!(
            "both sides have changed it; the container's version is {}",
            location.display()
        );
        self.report("conflict", path, &problem);
        self.evidence.forget(path);
        self.base.extend(self.remote.overwrite(&self.local, path).await?);
        Ok(())
    }

    async fn remove_local(
        &mut self,
        tops: Vec<&String>,
        local: &Tree,
        remote: &Tree,
    ) -> Result<(), Failure> {
        for top in tops {
            let confirmed = self.remote.entry(top).await.map_err(Failure::from);
            if self.tolerate(top, confirmed)?.is_none_or(|now| now.as_ref() != remote.get(top)) {
                continue;
            }
            let describe = |path: &String| {
                (path.clone(), local[path].clone(), self.evidence.is_deleted_output(path))
            };
            let entries: Vec<_> = below(local, top).map(describe).collect();
            let trash = self.trash.clone();
            let removed = self.blocking(move |local| {
                entries.iter().rev().try_for_each(|(path, entry, is_disposable)| {
                    local.remove(path, entry, (!is_disposable).then_some(&trash))
                })
            });
            self.tolerate(top, removed.await.map_err(Failure::from))?;
            self.forget_tree(top);
        }
        Ok(())
    }

    async fn remove_remote(&mut self, actions: &Actions) -> Result<(), Failure> {
        for top in outermost(actions, Action::RemoveRemote) {
            let removed = self.remote.files().remove(&self.remote.path(top), true).await;
            if let Err(Error::Api(refusal)) = &removed {
                // For example, it is the mount point of a volume.
                self.report("sync_error", top, &refusal.to_string());
            } else if self.tolerate(top, removed.map_err(Failure::from))?.is_some() {
                self.forget_tree(top);
            }
        }
        Ok(())
    }

    /// Each download has its path, the scanned local entry and the remote one.
    async fn download_all(
        &mut self,
        downloads: Vec<(String, Option<Entry>, Entry)>,
    ) -> Result<(), Failure> {
        let mirror = &*self;
        let download = |(path, here, there): (String, Option<Entry>, Entry)| async move {
            let result = mirror.download(&path, here, there).await;
            (path, result)
        };
        let results: Vec<_> = stream::iter(downloads)
            .map(download)
            .buffer_unordered(CONCURRENT_DOWNLOADS)
            .collect()
            .await;
        let mut outcome = Ok(());
        for (path, result) in results {
            if let Some(failure) = result.as_ref().err().filter(|failure| !failure.is_outdated()) {
                self.uncopied.insert(path.clone(), failure.to_string());
            }
            match self.tolerate(&path, result) {
                Ok(Some(Some(sides))) => {
                    self.record(&path, Some(sides));
                    self.evidence.add_download(path);
                }
                Ok(Some(None)) => self.mark_changed(path),
                Ok(None) => {}
                Err(failure) => outcome = Err(failure),
            }
        }
        outcome
    }

    /// Returns what both sides then have, or `None` if the local entry has changed meanwhile.
    async fn download(
        &self,
        path: &str,
        here: Option<Entry>,
        mut there: Entry,
    ) -> Result<Option<(Entry, Entry)>, Failure> {
        let (owned, unique) = (path.to_owned(), self.engine.clock.random_u64());
        let staged = match there.clone() {
            Entry::Directory => {
                let mode = self.remote.files().stat(&self.remote.path(path)).await?.mode;
                self.blocking(move |local| local.make_dir(&owned, mode)).await?;
                return Ok(Some((Entry::Directory, there)));
            }
            Entry::Symlink(target) => {
                self.blocking(move |local| local.stage_link(&owned, &target, unique)).await?
            }
            Entry::File(version) => {
                // The copy may have another mode than the original, if it could not be set.
                let mode = match self.base.get(path) {
                    Some((Entry::File(own), Entry::File(old))) if old.mode == version.mode => {
                        own.mode
                    }
                    _ => version.mode,
                };
                let (staged, file) =
                    self.blocking(move |local| local.stage_file(&owned, mode, unique)).await?;
                let hash = self.remote.read(path, &mut tokio::fs::File::from_std(file)).await?;
                there = there.with_hash(hash);
                staged
            }
        };
        let trash = (!self.evidence.is_output(path)).then(|| self.trash.clone());
        let committed =
            self.blocking(move |_| staged.commit(here.as_ref(), trash.as_ref())).await?;
        Ok(committed.map(|here| (here, there)))
    }

    fn record(&mut self, path: &str, sides: Option<(Entry, Entry)>) {
        self.uncopied.remove(path);
        self.evidence.forget(path);
        match sides {
            Some(sides) => self.base.insert(path.to_owned(), sides),
            None => self.base.remove(path),
        };
    }

    /// Makes the next round copy whatever either side still has of a tree.
    fn forget_tree(&mut self, top: &str) {
        for path in below(&self.base, top).cloned().collect::<Vec<_>>() {
            self.record(&path, None);
        }
        self.mark_changed(top.to_owned());
    }

    /// Reports the failure of a single file and returns `None`, so that it does not stop the others.
    fn tolerate<T>(&self, path: &str, result: Result<T, Failure>) -> Result<Option<T>, Failure> {
        let failure = match result {
            Ok(value) => return Ok(Some(value)),
            Err(failure) => failure,
        };
        match &failure {
            _ if failure.is_outdated() => {}
            Failure::Local(_) if failure.is_local_disk_full() => return Err(failure),
            Failure::Local(_)
            | Failure::Remote(Error::FilePermissionDenied(_) | Error::DirectoryNotEmpty(_)) => {
                self.report("sync_error", path, &failure.to_string());
            }
            Failure::Remote(_) => return Err(failure),
        }
        Ok(None)
    }

    /// Returns the path at which the container sees a file.
    fn target(&self, path: &str) -> String {
        let target = &self.bind.target;
        if self.bind.is_file { target.clone() } else { format!("{target}/{path}") }
    }

    fn report(&self, action: &str, path: &str, problem: &str) {
        let path = self.target(path);
        self.engine.warn_about(self.container, format_args!("{path}: {problem}"));
        events::container(
            self.engine,
            self.container,
            action,
            &[("path", &path), ("message", problem)],
        );
    }

    fn blocking<T: Send + 'static, F: FnOnce(&Local) -> io::Result<T> + Send + 'static>(
        &self,
        work: F,
    ) -> impl Future<Output = io::Result<T>> + use<T, F> {
        let local = Arc::clone(&self.local);
        let task = boss_base::tasks::spawn_blocking(move || work(&local));
        async { task.await.map_err(io::Error::other)? }
    }
}

fn with(actions: &Actions, wanted: Action) -> impl Iterator<Item = &String> {
    actions.iter().filter(move |(_, action)| **action == wanted).map(|(path, _)| path)
}

/// Returns the paths with this action whose parent has another.
fn outermost(actions: &Actions, wanted: Action) -> Vec<&String> {
    let has_other_parent =
        |path: &&String| ancestors(path).next().is_none_or(|dir| actions.get(dir) != Some(&wanted));
    with(actions, wanted).filter(has_other_parent).collect()
}
