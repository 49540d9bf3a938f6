//! What a batch costs the disk: one sync for all that waited, into a file that has its full size from the beginning.

use std::{os::unix::fs::MetadataExt, sync::atomic::AtomicUsize};

use futures_util::future::BoxFuture;
use rustix::fs::FallocateFlags;
use tokio::sync::oneshot;

use super::*;

/// Fewer than the writer's queue has places for.
const WAITING: u64 = 500;

/// Counts the syncs of batches. The first batch says that it is there, and waits until it may go on.
struct Counting {
    syncs: Arc<AtomicUsize>,
    first: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
}

impl Disk for Counting {
    fn write_at(&mut self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        SystemDisk.write_at(file, bytes, offset)
    }

    fn sync(&mut self, file: &File) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        SystemDisk.sync(file)
    }

    fn turn(&mut self, _batch: Unwritten<'_>) -> Option<BoxFuture<'static, ()>> {
        let (arrived, go_on) = self.first.take()?;
        Some(Box::pin(async move {
            arrived.send(()).unwrap();
            go_on.await.unwrap();
        }))
    }
}

#[tokio::test]
async fn all_that_waits_is_durable_after_one_sync() {
    let dir = TempDir::new().unwrap();
    let (arrived, is_there) = oneshot::channel();
    let (release, go_on) = oneshot::channel();
    let syncs = Arc::<AtomicUsize>::default();
    let disk = Counting { syncs: Arc::clone(&syncs), first: Some((arrived, go_on)) };
    // Room for all in one segment.
    let mut open =
        Open::try_on(disk, Options { segment_bytes: 1 << 20, ..options(dir.path()) }).unwrap();
    let mut log = open.log.clone();
    let first = open.append(vec![entry(0)]);
    let rest = async {
        is_there.await.unwrap();
        let mut answers = Vec::new();
        for index in 1..=WAITING {
            let (done, answer) = TypeConfig::oneshot();
            log.append([entry(index)], IOFlushed::signal(done)).await.unwrap();
            answers.push(answer);
        }
        release.send(()).unwrap();
        for answer in answers {
            answer.await.unwrap().unwrap();
        }
    };
    let (first, ()) = tokio::join!(first, rest);
    first.unwrap();
    assert_eq!(
        syncs.load(Ordering::SeqCst),
        2,
        "one for the first batch, one for all that waited meanwhile"
    );
    assert_eq!(*open.log.durable().borrow(), Some(id(WAITING)));
    drop(log);
    open.close().await;
}

#[test]
fn a_segment_has_its_room_on_the_disk_before_its_first_record() {
    let dir = TempDir::new().unwrap();
    let made = empty_segment(dir.path(), 1);
    let metadata = fs::metadata(&made.path).unwrap();
    assert_eq!(metadata.len(), SEGMENT_BYTES);
    // Some file systems cannot reserve.
    let other = File::create(dir.path().join("other")).unwrap();
    if rustix::fs::fallocate(&other, FallocateFlags::empty(), 0, SEGMENT_BYTES).is_ok() {
        assert!(metadata.blocks() * 512 >= SEGMENT_BYTES, "{} blocks", metadata.blocks());
    }
}

#[tokio::test]
async fn no_record_moves_the_end_of_a_file() {
    let dir = written(400).await;
    let sizes: Vec<_> =
        files(dir.path()).iter().map(|path| fs::metadata(path).unwrap().len()).collect();
    assert!(sizes.len() > 2 && sizes.iter().all(|size| *size == SEGMENT_BYTES), "{sizes:?}");
}
