//! Tests of request bodies that arrive at once, in chunks, too large, late or never.

use boss_base::tls::PeerInfo;

use super::*;

/// A timeout that is long enough for available data, and keeps the tests short.
const TIMEOUT: Duration = Duration::from_millis(50);

/// A body that yields these chunks, and then either ends or stays pending.
struct ChunkedBody {
    chunks: VecDeque<Bytes>,
    ends: bool,
}

impl HttpBody for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Chunk>> {
        match self.chunks.pop_front() {
            Some(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            None if self.ends => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

fn request_with(chunks: &[&'static [u8]], ends: bool) -> Request<Body> {
    let chunks = chunks.iter().copied().map(Bytes::from_static).collect();
    Request::new(Body::new(ChunkedBody { chunks, ends }))
}

async fn read(request: Request<Body>) -> Vec<Bytes> {
    let mut body = request.into_body();
    let mut chunks = Vec::new();
    while let Some(chunk) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        chunks.push(chunk.unwrap().into_data().unwrap());
    }
    chunks
}

#[tokio::test]
async fn a_body_is_replayed_as_sent_and_needs_a_reservation_only_in_several_chunks() {
    let bodies = RequestBodies::new();
    let cases: [(&[&'static [u8]], bool); 2] =
        [(&[b"one", b""], false), (&[b"one", b"two", b"three"], true)];
    for (chunks, needs_reservation) in cases {
        let mut request = request_with(chunks, true);
        let reservation = bodies.buffer(&mut request).await.unwrap();
        assert_eq!(reservation.is_some(), needs_reservation, "{chunks:?}");
        let expected: Vec<&[u8]> =
            chunks.iter().copied().filter(|chunk| !chunk.is_empty()).collect();
        assert_eq!(read(request).await, expected);
    }
    let mut empty = request_with(&[], true);
    assert!(bodies.buffer(&mut empty).await.unwrap().is_none());
    assert!(empty.body().is_end_stream());
}

#[tokio::test]
async fn a_body_that_never_ends_times_out() {
    let bodies = RequestBodies::with_timeout(TIMEOUT);
    let cases: [&[&'static [u8]]; 3] = [&[], &[b"one"], &[b"one", b"two"]];
    for chunks in cases {
        let error = bodies
            .buffer(&mut request_with(chunks, false))
            .await
            .err()
            .expect("the body never ends");
        assert!(
            matches!(&error, Error::Unavailable(problem) if problem.contains("did not arrive")),
            "{error}"
        );
    }
    assert_eq!(RequestBodies::new().0.timeout, MESSAGE_WAIT_MAX);
}

#[tokio::test]
async fn reading_stops_at_the_request_size_limit() {
    let zeros = |bytes: usize, ends| {
        let chunks =
            [Bytes::from(vec![0; bytes / 2]), Bytes::from(vec![0; bytes - bytes / 2])].into();
        Request::new(Body::new(ChunkedBody { chunks, ends }))
    };
    let bodies = RequestBodies::with_timeout(TIMEOUT);
    assert!(bodies.buffer(&mut zeros(BYTES_MAX, true)).await.is_ok());
    let refused = bodies.buffer(&mut zeros(BYTES_MAX + 1, false)).await.err();
    assert_eq!(refused, Some(message_size::too_large()), "rejected without waiting for the end");
}

fn request_from(address: [u8; 4], chunks: &[&'static [u8]]) -> Request<Body> {
    let mut request = request_with(chunks, true);
    request.extensions_mut().insert(PeerInfo::new((address, 1).into(), None));
    request
}

#[tokio::test]
async fn unauthenticated_callers_get_only_a_small_share_once_their_total_is_used_up() {
    let bodies = RequestBodies::new();
    let other_callers = (0..WAITING_BYTES_MAX / WAITING_BYTES_PER_SUBJECT_MAX).map(|number| {
        let mut share = bodies.0.unauthenticated.share_for(&format!("crowd {number}"));
        assert!(share.grow_to(WAITING_BYTES_PER_SUBJECT_MAX));
        share
    });
    let _shares: Vec<Share> = other_callers.collect();
    assert!(
        bodies.buffer(&mut request_from([10, 0, 0, 1], &[b"one", b"two"])).await.is_ok(),
        "a short request fits"
    );
    let refused =
        bodies.buffer(&mut request_from([10, 0, 0, 1], &[b"one", b"two", b"three"])).await.err();
    assert!(matches!(refused, Some(Error::Exhausted(_))), "{refused:?}");
}

#[tokio::test]
async fn a_caller_with_many_buffered_bodies_does_not_use_up_the_budget_of_others() {
    let bodies = RequestBodies::new();
    let from = |address| request_from(address, &[b"one", b"two"]);
    let mut reservations = Vec::new();
    let capacity = WAITING_BYTES_PER_SUBJECT_MAX / (2 * CHUNK_BYTES_MIN);
    for _ in 0..capacity {
        reservations.push(bodies.buffer(&mut from([10, 0, 0, 1])).await.unwrap());
    }
    let refused = bodies.buffer(&mut from([10, 0, 0, 1])).await.err();
    assert!(matches!(refused, Some(Error::Exhausted(_))), "{refused:?}");
    assert!(bodies.buffer(&mut from([10, 0, 0, 2])).await.is_ok());
    reservations.pop();
    assert!(bodies.buffer(&mut from([10, 0, 0, 1])).await.is_ok());
}
