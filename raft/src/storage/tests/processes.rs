//! Replays the same commands in another process. No per-process state, such as the order of hash
//! maps, may affect the result.

use std::{fs, path::Path};

use boss_proto::raft::v1::Command;
use boss_raft_state::{
    Position, State, apply,
    rows::{header, rows},
};
use bytes::{BufMut, BytesMut};
use proptest::{
    collection::vec,
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};
use prost::Message;

use crate::{
    failpoints::{child_dir, run_child},
    testing::steps::{Run, small_limits, step},
};

/// The number of histories, each replayed in its own process.
const RUNS: usize = 6;

/// Serializes the state as it is stored: the header with the hash, and every row.
fn serialize(state: &State) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    bytes.put_slice(&header(state).encode_to_vec());
    for row in rows(state) {
        for part in [&row.key[..], row.value.as_deref().unwrap_or_default()] {
            bytes.put_u64(part.len() as u64);
            bytes.put_slice(part);
        }
    }
    bytes.to_vec()
}

fn replay(dir: &Path) -> State {
    let encoded = fs::read(dir.join("commands")).unwrap();
    let mut encoded = &encoded[..];
    let mut state = State::with_limits(small_limits());
    let mut index = 0;
    while !encoded.is_empty() {
        let command = Command::decode_length_delimited(&mut encoded).unwrap();
        index += 1;
        apply(&mut state, Position { term: 1, index }, &command);
    }
    state
}

/// The workload of the child process. It does nothing in any other process.
#[test]
fn child_replay() {
    let Some(dir) = child_dir() else { return };
    fs::write(dir.join("bytes"), serialize(&replay(&dir))).unwrap();
}

#[test]
fn the_same_commands_in_another_process_give_the_same_bytes_and_hash() {
    let mut runner = TestRunner::default();
    for _ in 0..RUNS {
        let steps = vec(step(), 30..60).new_tree(&mut runner).unwrap().current();
        let run = Run::from_steps(&steps, small_limits());
        let dir = tempfile::tempdir().unwrap();
        let commands: Vec<u8> =
            run.cluster.log.iter().flat_map(Message::encode_length_delimited_to_vec).collect();
        fs::write(dir.path().join("commands"), commands).unwrap();
        run_child("storage::tests::processes::child_replay", dir.path());
        let child_bytes = fs::read(dir.path().join("bytes")).unwrap();
        assert!(child_bytes == serialize(&run.cluster.state), "the states differ after {steps:?}");
    }
}
