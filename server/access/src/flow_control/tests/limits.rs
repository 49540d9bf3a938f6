//! Tests of the limits on executing and queued requests, each at the limit and one above it.

use boss_base::clock::testing::ManualClock;

use super::*;

fn flow_control() -> FlowControl {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    FlowControl::new(&clock)
}

/// Acquires `seats` permits, spread over many callers so that none reaches the per-subject limit.
async fn fill(limiter: &Limiter, seats: usize) -> Vec<Permit> {
    let mut permits = Vec::with_capacity(seats);
    for number in 0..seats {
        let caller = format!("inside-{}", number % 100);
        permits.push(limiter.acquire_as(Level::Users, &caller).await.expect("a seat is free"));
    }
    permits
}

#[tokio::test]
async fn a_request_above_the_limit_waits_until_another_completes() {
    let flow_control = flow_control();
    for (limiter, seats) in
        [(&flow_control.writes, WRITES_IN_FLIGHT_MAX), (&flow_control.reads, READS_IN_FLIGHT_MAX)]
    {
        let mut permits = fill(limiter, seats).await;
        let mut one_more = Box::pin(limiter.acquire_as(Level::Users, "late"));
        assert!(futures_util::poll!(&mut one_more).is_pending());
        permits.pop();
        assert!(one_more.await.is_ok());
    }
}

#[tokio::test]
async fn deletes_have_reserved_seats_up_to_the_limit() {
    let limiter = flow_control().writes;
    let mut permits = fill(&limiter, WRITES_IN_FLIGHT_MAX).await;
    for _ in 0..DELETES_RESERVED {
        permits.push(
            limiter.acquire_as(Level::Deletes, "late").await.expect("a reserved seat is free"),
        );
    }
    assert!(futures_util::poll!(Box::pin(limiter.acquire_as(Level::Deletes, "late"))).is_pending());
}

/// Checks that `callers` callers can queue exactly `capacity` requests.
async fn check_queue(callers: usize, capacity: usize) {
    let limiter = flow_control().writes;
    let _permits = fill(&limiter, WRITES_IN_FLIGHT_MAX).await;
    let callers: Vec<String> = (0..callers).map(|number| format!("late-{number}")).collect();
    let mut waiting = Vec::with_capacity(capacity);
    for caller in callers.iter().cycle().take(capacity) {
        let mut call = Box::pin(limiter.acquire_as(Level::Users, caller));
        assert!(futures_util::poll!(&mut call).is_pending());
        waiting.push(call);
    }
    assert_eq!(limiter.0.queue().waiting(Level::Users), capacity);
    assert!(limiter.acquire_as(Level::Users, &callers[0]).await.is_err(), "the queue is full");
}

#[tokio::test]
async fn the_queue_enforces_its_per_caller_and_total_limits() {
    check_queue(1, QUEUED_PER_SUBJECT_MAX).await;
    check_queue(8, QUEUED_MAX).await;
}

#[tokio::test]
async fn the_retry_delay_is_capped() {
    let limits = Limits {
        in_flight_max: 1,
        in_flight_per_subject_max: 1,
        queued_per_subject_max: 1,
        ..LIMITS
    };
    let clock = Arc::new(ManualClock::default());
    let limiter = Limiter::new("test", limits, clock.clone());
    let slow = limiter.acquire_as(Level::Users, "a").await.expect("the seat is free");
    clock.advance(Duration::from_secs(3_600));
    drop(slow);
    let _next = limiter.acquire_as(Level::Users, "a").await.expect("the seat is free");
    let mut waiting = Box::pin(limiter.acquire_as(Level::Users, "a"));
    assert!(futures_util::poll!(&mut waiting).is_pending());
    let refused = limiter.acquire_as(Level::Users, "a").await.err().expect("the queue is full");
    assert_eq!(refused.retry_after, Duration::from_millis(RETRY_AFTER_MAX_MS.into()));
}
