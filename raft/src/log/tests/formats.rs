//! Tests of compatibility with the logs of earlier builds.

use openraft::EntryPayload;

use super::*;

/// A fixture written from the specification of format 1, not by this build. Never regenerate it. It
/// has records of every kind, each synced separately.
const FORMAT_1: &[u8] = include_bytes!("format-1.wal");

#[tokio::test]
async fn a_log_of_format_1_can_be_read_and_appended_to() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("00000000000000000001.wal");
    fs::write(&path, FORMAT_1).unwrap();
    File::options().write(true).open(&path).unwrap().set_len(SEGMENT_BYTES).unwrap();
    let mut test_log = TestLog::open_at(dir.path());
    assert_eq!(test_log.log.read_vote().await.unwrap(), Some(Vote::new_committed(3, 2)));
    assert_eq!(test_log.log.read_committed().await.unwrap(), Some(id(2)));
    assert_eq!(test_log.log.get_log_state().await.unwrap().last_purged_log_id, Some(id(0)));
    let entries = test_log.log.try_get_log_entries(0..).await.unwrap();
    let actual = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(proposal) => (entry.log_id, proposal.command().proposed_at_ms),
        _ => (entry.log_id, 0),
    });
    let last = LogId::new_term_index(3, 3);
    assert_eq!(actual.collect::<Vec<_>>(), [(id(1), 0), (id(2), 7), (last, 8)]);

    test_log.append(vec![entry_in_term(3, 4)]).await.unwrap();
    test_log.close().await;
    assert_eq!(
        TestLog::open_at(dir.path()).ids().await,
        [id(1), id(2), last, LogId::new_term_index(3, 4)]
    );
}

#[tokio::test]
async fn a_log_without_a_format_version_is_rejected() {
    let dir = write_log(3).await;
    let path = segment_files(dir.path()).pop().unwrap();
    File::options().write(true).open(&path).unwrap().write_all_at(&0_u32.to_le_bytes(), 8).unwrap();
    let result = TestLog::try_open_on(SystemDisk, options(dir.path()));
    assert!(matches!(result, Err(OpenError::Corrupt { offset: 8, .. })), "{:?}", result.err());
}

/// An entry whose command has exactly this size.
fn entry_of_size(index: u64, bytes: usize) -> Entry {
    let command = |padding: usize| {
        let request_id = Some(RequestId { nonce: vec![7; padding].into(), ..RequestId::default() });
        let operations = vec![Operation { request_id, ..Operation::default() }];
        let format = boss_raft_state::ApplyVersion::WITH_LARGE_OBJECTS.number();
        Command { format, operations, ..Command::default() }
    };
    let overhead = command(bytes - 100).encoded_len() - (bytes - 100);
    let proposal = Proposal::new(command(bytes - overhead)).unwrap();
    Entry { log_id: id(index), payload: EntryPayload::Normal(proposal) }
}

fn formats(dir: &Path) -> Vec<u8> {
    let mut formats: Vec<u8> =
        segment_files(dir).iter().map(|path| fs::read(path).unwrap()[8]).collect();
    formats.dedup();
    formats
}

#[tokio::test]
async fn only_an_entry_too_large_for_earlier_releases_starts_a_segment_in_the_new_format() {
    let dir = TempDir::new().unwrap();
    // Segments are large enough for all entries, so only the format can start a new one.
    let large_segments = || Options { segment_bytes: 8 << 20, ..options(dir.path()) };
    let mut test_log = TestLog::try_open_on(SystemDisk, large_segments()).unwrap();
    // The largest body that earlier releases read is 320 KiB, of which an entry uses 17 bytes for
    // its id.
    let readable = 320 * 1024 - 17;
    let entries = [readable, readable + 1, boss_proto::limits::COMMAND_BYTES_MAX];
    let entries: Vec<Entry> =
        (0..).zip(entries).map(|(index, bytes)| entry_of_size(index, bytes)).collect();
    test_log.append(entries[..1].to_vec()).await.unwrap();
    assert_eq!(formats(dir.path()), [1]);
    test_log.append(entries[1..].to_vec()).await.unwrap();
    test_log.close().await;

    let mut test_log = TestLog::try_open_on(SystemDisk, large_segments()).unwrap();
    assert!(test_log.log.try_get_log_entries(0..).await.unwrap() == entries);
    test_log.append(vec![entry(3)]).await.unwrap();
    assert_eq!((formats(dir.path()), segment_files(dir.path()).len()), (vec![1, 2], 2));
}
