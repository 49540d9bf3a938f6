//! Usage accounting on a node: gathers the readings of the sandboxes' meters into a ledger on disk,
//! from which the leader collects batches. A batch is durable before it is sent.

mod history;
mod ledger;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_base::{
    clock::Clock,
    files::{create_private_directory, sync_directory},
    tasks::{OnExit, Tasks},
};
use boss_proto::v1;
use boss_sandbox::{SandboxId, files, meter};

use self::{
    history::History,
    ledger::{Ledger, MeterFile},
};

/// The directory, in the state directory, with the ledger and the readings of removed sandboxes.
const DIR: &str = "usage";
const LEDGER_FILE: &str = "ledger.json";
const REMOVED_DIR: &str = "removed";
/// Keeps readings from piling up while no leader collects them.
const UPDATE_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the directory for [`boss_node_runtime::monitored::keep_reading`].
pub fn removed_dir(state_dir: &Path) -> PathBuf {
    state_dir.join(DIR).join(REMOVED_DIR)
}

/// The node's ledger. Clones share it.
#[derive(Clone)]
pub struct Accounting {
    store: Arc<Mutex<LedgerStore>>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
}

impl Accounting {
    /// Starts updating the ledger periodically.
    pub fn start(
        state_dir: &Path,
        sandboxes: &Path,
        clock: &Arc<dyn Clock>,
        tasks: &Tasks,
    ) -> Self {
        let store = LedgerStore { dir: state_dir.join(DIR), sandboxes: sandboxes.to_owned() };
        let store = Arc::new(Mutex::new(store));
        let accounting = Self { store, clock: Arc::clone(clock), tasks: tasks.clone() };
        let updates = tasks.token().run_until_cancelled_owned(accounting.clone().run());
        tasks.spawn("usage accounting", OnExit::Log, async move {
            updates.await;
        });
        accounting
    }

    async fn run(self) {
        loop {
            tokio::time::sleep(UPDATE_INTERVAL).await;
            let now = self.clock.unix_seconds();
            if let Err(error) = self.with_store(move |store| store.history().prune(now)).await {
                tracing::warn!(%error, "cannot prune the usage history");
            }
            if let Err(error) = self.with_store(|store| store.update(|_| ())).await {
                tracing::warn!(%error, "cannot update the usage ledger");
            }
        }
    }

    /// Returns the usage that follows the batch `recorded_id`.
    pub(crate) async fn collect(&self, recorded_id: u64) -> io::Result<v1::UsageBatch> {
        let new_id = self.clock.random_u64().max(1);
        self.with_store(move |store| store.collect(recorded_id, new_id)).await
    }

    async fn with_store<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&LedgerStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = Arc::clone(&self.store);
        let work = move || operation(&store.lock().unwrap_or_else(PoisonError::into_inner));
        self.tasks.run_blocking("update the usage ledger", work).await.map_err(io::Error::other)?
    }
}

/// Keeps nothing in memory, so every update is the same as the first one after a crash.
struct LedgerStore {
    dir: PathBuf,
    sandboxes: PathBuf,
}

impl LedgerStore {
    fn history(&self) -> History {
        History::new(&self.dir)
    }

    fn collect(&self, recorded_id: u64, new_id: u64) -> io::Result<v1::UsageBatch> {
        if let Some(batch) = self.history().batch_after(recorded_id)? {
            return Ok(v1::UsageBatch { has_more: true, ..batch });
        }
        let batch = self.update(|ledger| ledger.next_batch(recorded_id, new_id))?;
        if !batch.entries.is_empty()
            && let Err(error) = self.history().save(recorded_id, &batch)
        {
            tracing::warn!(%error, "cannot save a batch in the usage history");
        }
        Ok(batch)
    }

    fn update<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> io::Result<T> {
        // In this order, a reading that is moved meanwhile is seen at least once.
        let mut meters = self.read_sandboxes()?;
        let removed_dir = self.dir.join(REMOVED_DIR);
        let removed = list(&removed_dir)?;
        for name in &removed {
            let sandbox = name.rsplit_once('.').map_or(name.as_str(), |(id, _)| id);
            meters.extend(read_meter(&removed_dir.join(name), sandbox.to_owned())?);
        }
        let stored = match files::read::<Ledger>(&self.dir, LEDGER_FILE) {
            Err(error) if files::is_corrupt(&error) => {
                tracing::error!(%error, "the usage ledger is corrupt: uncollected usage is lost");
                None
            }
            stored => Some(stored?.unwrap_or_default()),
        };
        let mut ledger = stored.clone().unwrap_or_else(|| Ledger::starting_after(&meters));
        let dropped = ledger.add(&meters);
        if dropped > 0 {
            tracing::warn!(dropped, "the usage ledger is full: dropping its oldest entries");
        }
        let result = change(&mut ledger);
        if stored.as_ref() != Some(&ledger) {
            create_private_directory(&self.dir)?;
            files::write(&self.dir, LEDGER_FILE, &ledger)?;
        }
        if !removed.is_empty() {
            removed.iter().try_for_each(|name| fs::remove_file(removed_dir.join(name)))?;
            // The next update forgets these sandboxes, so a power failure must not bring them back.
            sync_directory(&removed_dir)?;
        }
        Ok(result)
    }

    fn read_sandboxes(&self) -> io::Result<Vec<MeterFile>> {
        let mut meters = Vec::new();
        for uid in list(&self.sandboxes)? {
            let attempts = list(&self.sandboxes.join(&uid))?;
            for attempt in attempts.iter().filter_map(|name| name.parse::<u32>().ok()) {
                let id = SandboxId { uid: uid.clone(), attempt };
                let path = self.sandboxes.join(id.relative_dir()).join(meter::FILE);
                meters.extend(read_meter(&path, id.to_string())?);
            }
        }
        Ok(meters)
    }
}

fn read_meter(path: &Path, sandbox: String) -> io::Result<Option<MeterFile>> {
    // The monitor overwrites the file in place, so a single read could be torn.
    match fs::read(path).and_then(|first| Ok((first, fs::read(path)?))) {
        Ok((first, second)) => {
            let reading = serde_json::from_slice(&first).ok().filter(|_| first == second);
            Ok(Some(MeterFile { sandbox, reading }))
        }
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn list(dir: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| entry.map(name)).collect(),
        Err(error) if is_absent(&error) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

#[cfg(test)]
mod tests {
    use boss_base::clock::SystemClock;
    use boss_node_runtime::monitored::keep_reading;

    use super::*;

    #[test]
    fn a_cluster_that_is_restored_from_any_backup_collects_all_later_usage_once() {
        let state = tempfile::tempdir().unwrap();
        let store = LedgerStore { dir: state.path().join(DIR), sandboxes: state.path().join("s") };
        let dir = store.sandboxes.join("u/1");
        fs::create_dir_all(&dir).unwrap();
        // The latest recorded batch and the total CPU time, after each round.
        let mut backups = vec![(0_u64, 0_u64)];
        for (round, backup) in (1_u64..).zip([0_usize, 1, 2, 1, 0, 3, 6]) {
            let namespace = "a".to_owned();
            let cpu_micros = round * round;
            let reading = meter::Reading { namespace, cpu_micros, ..meter::Reading::default() };
            files::write_without_sync(&dir, meter::FILE, &reading).unwrap();
            let (mut recorded, mut total) = backups[backup];
            let mut has_more = true;
            while has_more {
                let batch = store.collect(recorded, u64::MAX - round).unwrap();
                total += batch.entries[0].amounts.unwrap().cpu_micros;
                recorded = batch.id;
                has_more = batch.has_more;
            }
            assert_eq!(total, cpu_micros, "round {round}");
            backups.push((recorded, total));
        }
    }

    #[test]
    fn usage_counts_once_despite_a_corrupt_ledger_and_the_removal_of_the_sandbox() {
        let state = tempfile::tempdir().unwrap();
        let store = LedgerStore { dir: state.path().join(DIR), sandboxes: state.path().join("s") };
        let id = SandboxId { uid: "u".to_owned(), attempt: 1 };
        let dir = store.sandboxes.join(id.relative_dir());
        fs::create_dir_all(&dir).unwrap();
        let consume = |cpu_micros: u64| {
            let namespace = "a".to_owned();
            let reading = meter::Reading { namespace, cpu_micros, ..meter::Reading::default() };
            files::write_without_sync(&dir, meter::FILE, &reading).unwrap();
        };
        let collect = |recorded: u64| -> u64 {
            let batch = store.update(|ledger| ledger.next_batch(recorded, recorded + 1)).unwrap();
            batch.entries.iter().map(|entry| entry.amounts.unwrap().cpu_micros).sum()
        };
        consume(10);
        assert_eq!([collect(0), collect(0), collect(1)], [10, 10, 0]);
        fs::write(store.dir.join(LEDGER_FILE), "{").unwrap();
        assert_eq!(collect(1), 0);
        consume(15);
        keep_reading(&dir, &id, &removed_dir(state.path()), &SystemClock);
        fs::remove_dir(&dir).unwrap();
        assert_eq!([collect(1), collect(2)], [5, 0]);
        assert_eq!(store.update(|ledger| ledger.clone()).unwrap(), Ledger::default());
    }
}
