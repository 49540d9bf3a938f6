//! Tests of oversized write streams: a write too large for a log entry is rejected alone, and an
//! oversized message ends the stream with a clear error.

use boss_proto::{
    limits::{COMMAND_BYTES_MAX, OBJECT_BYTES_MAX, REQUEST_BYTES_MAX, STREAM_WRITES_IN_FLIGHT_MAX},
    v1::{
        ConfigMap, CreateRequest, ObjectMeta, StreamedResult, StreamedWrite, TxnOperation,
        TxnRequest, WriteStreamRequest, streamed_result::Outcome,
        streamed_write::Operation as Streamed, txn_operation::Operation as Inner,
    },
};
use tonic::Status;

use crate::support::*;

fn create_map(name: String, bytes: usize) -> CreateRequest {
    let metadata = Some(ObjectMeta { name, ..ObjectMeta::default() });
    let data = [("value".to_owned(), "x".repeat(bytes))].into();
    CreateRequest {
        object: Some(ConfigMap { metadata, data, ..ConfigMap::default() }.into()),
        ..Default::default()
    }
}

/// Builds a transaction whose objects are each within their limit, but together exceed one entry.
fn large_txn() -> TxnRequest {
    let bytes = OBJECT_BYTES_MAX - 4_096;
    let create = |number: usize| {
        let create = create_map(format!("large-{number}"), bytes);
        TxnOperation { operation: Some(Inner::Create(create)) }
    };
    let success = (0..=COMMAND_BYTES_MAX / bytes).map(create).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

fn with_sequence_numbers(
    operations: impl IntoIterator<Item = Option<Streamed>>,
) -> Vec<StreamedWrite> {
    let write = |(sequence, operation)| StreamedWrite { sequence, return_object: false, operation };
    (1..).zip(operations).map(write).collect()
}

/// Sends the messages, and returns the results and how the stream ended.
async fn send(
    registry: &mut Registry,
    messages: impl IntoIterator<Item = Vec<StreamedWrite>>,
) -> (Vec<StreamedResult>, Result<(), Status>) {
    let mut results = Vec::new();
    let messages: Vec<_> =
        messages.into_iter().map(|writes| WriteStreamRequest { writes }).collect();
    let opened = registry.write_stream(tokio_stream::iter(messages)).await;
    let mut responses = match opened {
        Ok(responses) => responses.into_inner(),
        Err(status) => return (results, Err(status)),
    };
    loop {
        match responses.message().await {
            Ok(Some(response)) => results.extend(response.results),
            Ok(None) => return (results, Ok(())),
            Err(status) => return (results, Err(status)),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_write_on_a_stream_is_rejected_without_affecting_the_others() {
    let cluster = Cluster::prepare_with_long_timeouts(3).start_all().await;
    for index in 0..3 {
        let mut registry = cluster.admin(index);
        let small = Streamed::Create(create_map(format!("small-{index}"), 1));
        let (results, stream_result) = send(
            &mut registry,
            [with_sequence_numbers([Some(Streamed::Txn(large_txn())), Some(small)])],
        )
        .await;
        stream_result.unwrap();
        let [txn, small] = &results[..] else { panic!("{results:?}") };
        let Some(Outcome::Refused(refusal)) = &txn.outcome else { panic!("{txn:?}") };
        assert_eq!(refusal.info.as_ref().unwrap().reason, "TOO_LARGE", "{refusal:?}");
        assert!(matches!(small.outcome, Some(Outcome::Written(_))), "{small:?}");

        let oversized = Streamed::Create(create_map("unread".to_owned(), REQUEST_BYTES_MAX));
        let (results, stream_result) =
            send(&mut registry, [with_sequence_numbers([Some(oversized)])]).await;
        assert!(results.is_empty(), "{results:?}");
        check_reason(stream_result, "TOO_LARGE");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_before_an_oversized_message_are_acknowledged_on_every_server() {
    let cluster = Cluster::prepare_with_long_timeouts(3).start_all().await;
    for index in 0..3 {
        let mut registry = cluster.admin(index);
        let creates = [
            create_map(format!("before-{index}"), 1),
            create_map("unread".to_owned(), REQUEST_BYTES_MAX),
        ];
        let writes = with_sequence_numbers(creates.map(|create| Some(Streamed::Create(create))));
        // Both messages arrive at once: the second is rejected while the first is in flight.
        let (results, stream_result) =
            send(&mut registry, writes.into_iter().map(|write| vec![write])).await;
        let [before] = &results[..] else { panic!("{results:?}, then {stream_result:?}") };
        assert!(matches!(before.outcome, Some(Outcome::Written(_))), "{before:?}");
        check_reason(stream_result, "TOO_LARGE");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_more_writes_than_may_be_in_flight_ends_its_stream() {
    let cluster = Cluster::start(1).await;
    let mut registry = cluster.admin(0);
    // The writes are empty, and are rejected one by one.
    let (results, stream_result) =
        send(&mut registry, [with_sequence_numbers(vec![None; STREAM_WRITES_IN_FLIGHT_MAX])]).await;
    stream_result.unwrap();
    assert_eq!(results.len(), STREAM_WRITES_IN_FLIGHT_MAX);
    let (results, stream_result) =
        send(&mut registry, [with_sequence_numbers(vec![None; STREAM_WRITES_IN_FLIGHT_MAX + 1])])
            .await;
    assert!(results.is_empty(), "{}", results.len());
    let limit = STREAM_WRITES_IN_FLIGHT_MAX.to_string();
    assert!(
        stream_result.as_ref().is_err_and(|status| status.message().contains(&limit)),
        "{stream_result:?}"
    );
    check_reason(stream_result, "INVALID");
}
