//! Tests of the queuing order. Requests are named by their subject and a number.

use proptest::prelude::*;

use super::*;

const SMALL: Limits = Limits {
    in_flight_max: 2,
    in_flight_per_subject_max: 2,
    deletes_reserved: 1,
    queued_max: 6,
    queued_per_subject_max: 4,
};

struct Fixture {
    queue: Queue<String>,
    tickets: u64,
    seats: VecDeque<Seat>,
}

impl Fixture {
    fn new(limits: Limits) -> Self {
        Self { queue: Queue::new(limits), tickets: 0, seats: VecDeque::new() }
    }

    fn arrive(&mut self, level: Level, subject: &str, name: &str) -> EnqueueResult<String> {
        self.tickets += 1;
        let arrival = self.queue.arrive(level, subject, self.tickets, name.to_owned());
        if let EnqueueResult::Admitted(seat, _) = &arrival {
            self.seats.push_back(*seat);
        }
        arrival
    }

    /// Occupies all shared seats.
    fn fill(&mut self) {
        while self.queue.in_flight < self.queue.limits.in_flight_max {
            let name = format!("filler-{}", self.tickets);
            assert!(matches!(self.arrive(Level::Users, &name, &name), EnqueueResult::Admitted(..)));
        }
    }

    /// Completes the oldest executing request and returns the name of the next one.
    fn release(&mut self) -> Option<String> {
        let seat = self.seats.pop_front().expect("a request is executing");
        let (_, seat, name) = self.queue.release(seat)?;
        self.seats.push_back(seat);
        Some(name)
    }

    fn enqueue(&mut self, level: Level, subject: &str, name: &str) {
        assert_eq!(
            self.arrive(level, subject, name),
            EnqueueResult::Queued { evicted: None },
            "{name}"
        );
    }

    fn order(&mut self, count: usize) -> Vec<String> {
        (0..count).filter_map(|_| self.release()).collect()
    }
}

#[test]
fn no_request_waits_while_seats_are_free() {
    let mut fixture = Fixture::new(SMALL);
    assert!(matches!(fixture.arrive(Level::Users, "a", "a1"), EnqueueResult::Admitted(..)));
    assert!(matches!(fixture.arrive(Level::Users, "a", "a2"), EnqueueResult::Admitted(..)));
    assert_eq!(fixture.arrive(Level::Users, "a", "a3"), EnqueueResult::Queued { evicted: None });
}

#[test]
fn a_backlog_of_one_subject_does_not_starve_another() {
    let mut fixture = Fixture::new(SMALL);
    fixture.fill();
    for name in ["a1", "a2", "a3", "a4"] {
        fixture.enqueue(Level::Users, "a", name);
    }
    fixture.enqueue(Level::Users, "b", "b1");
    assert_eq!(fixture.order(5), ["a1", "b1", "a2", "a3", "a4"]);
}

#[test]
fn the_system_goes_first_and_every_fourth_seat_goes_to_a_user() {
    let mut fixture = Fixture::new(Limits { queued_max: 99, queued_per_subject_max: 99, ..SMALL });
    fixture.fill();
    for name in ["u1", "u2"] {
        fixture.enqueue(Level::Users, "u", name);
    }
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        fixture.enqueue(Level::Nodes, "n", name);
    }
    fixture.enqueue(Level::System, "s", "s1");
    assert_eq!(fixture.order(8), ["s1", "n1", "n2", "n3", "u1", "n4", "n5", "u2"]);
}

#[test]
fn deletes_get_a_seat_when_all_shared_seats_are_taken() {
    let mut fixture = Fixture::new(SMALL);
    fixture.fill();
    fixture.enqueue(Level::Users, "a", "a1");
    assert!(matches!(
        fixture.arrive(Level::Deletes, "a", "d1"),
        EnqueueResult::Admitted(Seat::Reserved, _)
    ));
    fixture.enqueue(Level::Deletes, "a", "d2");
    let reserved = fixture.seats.pop_back().expect("the delete holds a seat");
    let (level, seat, name) = fixture.queue.release(reserved).expect("d2 waits");
    assert_eq!((level, seat, name.as_str()), (Level::Deletes, Seat::Reserved, "d2"));
}

#[test]
fn one_subject_never_takes_all_seats() {
    let mut fixture =
        Fixture::new(Limits { in_flight_max: 4, in_flight_per_subject_max: 3, ..SMALL });
    for name in ["a1", "a2", "a3"] {
        assert!(matches!(fixture.arrive(Level::Users, "a", name), EnqueueResult::Admitted(..)));
    }
    fixture.enqueue(Level::Users, "a", "a4");
    assert!(
        matches!(fixture.arrive(Level::Users, "b", "b1"), EnqueueResult::Admitted(..)),
        "a seat is left for other subjects"
    );
    assert_eq!(
        fixture.release().as_deref(),
        Some("a4"),
        "subject a gets a seat when one of its own requests completes"
    );
}

#[test]
fn a_subject_with_a_full_queue_is_refused_and_no_other() {
    let mut fixture = Fixture::new(SMALL);
    fixture.fill();
    for name in ["a1", "a2", "a3", "a4"] {
        fixture.enqueue(Level::Users, "a", name);
    }
    assert_eq!(fixture.arrive(Level::Users, "a", "a5"), EnqueueResult::Refused("a5".to_owned()));
    fixture.enqueue(Level::Users, "b", "b1");
}

#[test]
fn a_full_queue_evicts_the_newest_request_of_the_longest_flow() {
    let mut fixture = Fixture::new(SMALL);
    fixture.fill();
    for name in ["a1", "a2", "a3", "a4"] {
        fixture.enqueue(Level::Users, "a", name);
    }
    for name in ["b1", "b2"] {
        fixture.enqueue(Level::Users, "b", name);
    }
    let evicted = Some("a4".to_owned());
    assert_eq!(fixture.arrive(Level::Users, "c", "c1"), EnqueueResult::Queued { evicted });
    assert_eq!(fixture.arrive(Level::Users, "a", "a5"), EnqueueResult::Refused("a5".to_owned()));
}

#[test]
fn a_cancelled_request_is_removed() {
    let mut fixture = Fixture::new(SMALL);
    fixture.fill();
    fixture.enqueue(Level::Users, "a", "a1");
    let ticket = fixture.tickets;
    fixture.enqueue(Level::Users, "a", "a2");
    assert!(fixture.queue.cancel(Level::Users, "a", ticket));
    assert!(!fixture.queue.cancel(Level::Users, "a", ticket));
    assert_eq!(fixture.release().as_deref(), Some("a2"));
    assert_eq!(fixture.release(), None);
    assert!(
        fixture
            .queue
            .levels
            .iter()
            .all(|flows| flows.by_subject.is_empty() && flows.rotation.is_empty())
    );
}

#[derive(Debug, Clone)]
enum Step {
    Arrive(usize, u8),
    Release,
    Cancel(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        3 => (0..4_usize, 0..5_u8).prop_map(|(level, subject)| Step::Arrive(level, subject)),
        2 => Just(Step::Release),
        1 => (0..20_usize).prop_map(Step::Cancel),
    ];
    prop::collection::vec(step, 0..200)
}

proptest! {
    #[test]
    fn no_request_is_lost_or_duplicated_and_no_limit_is_exceeded(steps in steps()) {
        let mut fixture = Fixture::new(SMALL);
        let mut waiting: Vec<(Level, String, u64)> = Vec::new();
        for step in steps {
            match step {
                Step::Arrive(level, subject) => {
                    let level = Level::ALL[level];
                    let subject = format!("s{subject}");
                    let name = format!("{}", fixture.tickets + 1);
                    match fixture.arrive(level, &subject, &name) {
                        EnqueueResult::Admitted(..) | EnqueueResult::Refused(_) => {}
                        EnqueueResult::Queued { evicted } => {
                            waiting.retain(|(_, _, ticket)| Some(ticket.to_string()) != evicted);
                            waiting.push((level, subject, fixture.tickets));
                        }
                    }
                }
                Step::Release if !fixture.seats.is_empty() => {
                    if let Some(name) = fixture.release() {
                        let before = waiting.len();
                        waiting.retain(|(_, _, ticket)| ticket.to_string() != name);
                        prop_assert_eq!(waiting.len() + 1, before, "{} did not wait", name);
                    }
                }
                Step::Release => {}
                Step::Cancel(at) if at < waiting.len() => {
                    let (level, subject, ticket) = waiting.remove(at);
                    prop_assert!(fixture.queue.cancel(level, &subject, ticket));
                }
                Step::Cancel(_) => {}
            }
            let queue = &fixture.queue;
            prop_assert!(queue.in_flight <= SMALL.in_flight_max && queue.reserved <= SMALL.deletes_reserved);
            prop_assert_eq!(queue.by_shard.iter().sum::<usize>(), queue.in_flight);
            prop_assert_eq!(Level::ALL.iter().map(|level| queue.waiting(*level)).sum::<usize>(), waiting.len());
            prop_assert!(Level::ALL.iter().all(|level| queue.waiting(*level) <= SMALL.queued_max));
        }
        // Every queued request gets a seat as the others complete.
        while !fixture.seats.is_empty() {
            let next = fixture.release();
            waiting.retain(|(_, _, ticket)| Some(ticket.to_string()) != next);
        }
        prop_assert_eq!(waiting.len(), 0);
    }
}
