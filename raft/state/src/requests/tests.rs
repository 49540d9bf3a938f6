//! Tests that retained effects are found at any age, and that no others are.

use boss_proto::kind::Kind;
use proptest::prelude::*;

use super::*;

fn key(number: u64) -> RequestKey {
    RequestKey::new(
        &Caller::default(),
        &RequestId { seen_revision: 0, nonce: number.to_le_bytes().to_vec().into() },
    )
}

fn effect(revision: u64) -> Arc<Effect> {
    let key = Key::new(Kind::ConfigMap, format!("n{}", revision % 5), revision.to_string());
    let uuid = format!("{revision:08x}-0a0b-4c0d-8e0f-{revision:012x}");
    let uid = match revision % 4 {
        0 => uuid,
        1 => uuid.to_uppercase(),
        // A transaction has no uid.
        2 => String::new(),
        _ => "u".to_owned(),
    };
    let kind = EffectKind::from_number(revision % 5).expect("there are five kinds");
    Arc::new(Effect::new(&key, &uid, Revision(revision), kind, revision))
}

fn limits(requests_max: usize) -> Limits {
    Limits { requests_max, request_age_max_ms: u64::MAX / 2, ..Limits::default() }
}

fn done(revision: u64) -> RequestLookup {
    RequestLookup::Done(effect(revision))
}

proptest! {
    // A case takes a tenth of a second.
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn exactly_the_retained_effects_are_found(count in 0_u64..12_000, max in 0_usize..9_000, step in 1_u64..4) {
        let limits = limits(max);
        let mut requests = Requests::default();
        let mut clones = Vec::new();
        for number in 0..count {
            let revision = 1 + number * step;
            requests.remember(key(number), effect(revision));
            while requests.evict(revision, &limits).is_some() {}
            if number % 997 == 0 {
                clones.push((number, requests.clone()));
            }
        }
        let oldest = count.saturating_sub(max as u64);
        prop_assert_eq!(requests.len() as u64, count - oldest);
        for number in (0..count + 2).step_by(7) {
            let revision = 1 + number * step;
            let expected = if (oldest..count).contains(&number) { done(revision) } else { RequestLookup::New };
            // Look it up with a recent observed revision, and with a very old one.
            prop_assert_eq!(&requests.lookup(key(number), Revision(revision - 1).max(requests.floor())), &expected);
            let with_old_revision = requests.lookup(key(number), Revision::ZERO);
            let unknown = if oldest > 0 { RequestLookup::Expired } else { RequestLookup::New };
            prop_assert_eq!(with_old_revision, if expected == RequestLookup::New { unknown } else { expected });
        }
        // A clone never changes.
        for (number, clone) in clones {
            prop_assert_eq!(clone.lookup(key(number + 1), Revision(1 + number * step)), RequestLookup::New);
            if max > 0 {
                prop_assert_eq!(clone.lookup(key(number), Revision(number * step)), done(1 + number * step));
            }
        }
    }
}

#[test]
fn ids_are_found_in_fully_merged_lists() {
    let count = 20_000;
    let mut requests = Requests::default();
    (1..=count).for_each(|number| requests.remember(key(number), effect(number)));
    for number in (1..=count).step_by(61) {
        assert_eq!(requests.lookup(key(number), Revision::ZERO), done(number));
        assert_eq!(requests.lookup(key(count + number), Revision::ZERO), RequestLookup::New);
    }
}

#[test]
fn an_effect_is_evicted_one_millisecond_after_its_age_limit() {
    let limits = Limits::default();
    let mut requests = Requests::default();
    requests.remember(key(1), effect(1));
    let last_ms = 1 + limits.request_age_max_ms;
    assert!(requests.evict(last_ms, &limits).is_none());
    assert!(requests.evict(last_ms + 1, &limits).is_some());
}

#[test]
fn an_id_below_the_floor_is_expired_and_one_at_it_is_new() {
    let mut requests = Requests::default();
    (1..=3).for_each(|revision| requests.remember(key(revision), effect(revision)));
    assert!(requests.evict(3, &limits(2)).is_some());
    assert_eq!(requests.floor(), Revision(1));
    assert_eq!(requests.lookup(key(1), Revision(0)), RequestLookup::Expired);
    assert_eq!(requests.lookup(key(9), Revision(0)), RequestLookup::Expired);
    assert_eq!(requests.lookup(key(9), Revision(1)), RequestLookup::New);
    assert_eq!(requests.lookup(key(2), Revision(0)), done(2));
    assert!(requests.evict(3, &limits(2)).is_none());
}

/// A client that reuses an id after seeing its effect must get the same response from every server,
/// including one that has just loaded its state and so groups the effects differently.
#[test]
fn a_reused_id_resolves_to_its_last_effect_at_any_age() {
    let mut requests = Requests::default();
    requests.remember(key(0), effect(1));
    requests.remember(key(0), effect(2));
    for newer in 3..20_000 {
        assert_eq!(requests.lookup(key(0), Revision(1)), done(2), "with {newer} revisions");
        assert_eq!(
            requests.lookup(key(0), Revision(2)),
            RequestLookup::New,
            "with {newer} revisions"
        );
        requests.remember(key(newer), effect(newer));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn effects_loaded_in_any_order_equal_the_original(count in 0_u64..10_000, order in 0..3, seed in any::<u64>()) {
        let mut requests = Requests::default();
        (1..=count).for_each(|revision| requests.remember(key(revision), effect(revision)));
        let mut entries: Vec<_> = requests.iter().collect();
        match order {
            0 => {}
            1 => entries.reverse(),
            _ => entries.sort_by_cached_key(|(key, _)| Digest::of(&[&seed.to_le_bytes(), &key.to_bytes()])),
        }
        let mut builder = PackedBuilder::default();
        entries.into_iter().for_each(|(key, effect)| builder.add(key, (*effect).clone()));
        let digests = requests.iter().fold(Digest::default(), |sum, (key, effect)| sum.plus(digest(key, &effect)));
        prop_assert_eq!(builder.digest(), digests);
        let mut loaded = Requests::default();
        loaded.load(builder);
        prop_assert_eq!(loaded.len(), requests.len());
        prop_assert!(loaded.iter().eq(requests.iter()));
    }
}
