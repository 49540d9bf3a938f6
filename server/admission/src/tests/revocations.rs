//! Tests of the admission of revocations, including their expiry and generation.

use boss_proto::{
    ids::ServerId,
    v1::{
        ObjectMeta, OwnerReference, Revocation, RevocationSpec, txn_operation::Operation as Inner,
    },
};
use boss_raft_state::credentials::Target;
use boss_server_fixtures::registry_with;
use pbjson_types::Timestamp;

use super::*;
use crate::revocations::OWN_REVOCATIONS_MAX;

/// The expiry time of eve's token.
const EXPIRY: i64 = 5_000;
/// The longest lifetime of a credential.
const LIFETIME_MAX: i64 = 366 * 24 * 3_600;

/// Returns the identity of a caller who presents this token.
fn eve(token_id: &str) -> Identity {
    let expiry = EXPIRY.unsigned_abs();
    Identity {
        token_id: token_id.into(),
        expires_at: expiry,
        id_expires_at: expiry,
        ..identity(Role::User, "eve", &[])
    }
}

fn spec(token_id: &str, expiry: Option<i64>) -> RevocationSpec {
    let expires_at = expiry.map(|seconds| Timestamp { seconds, nanos: 0 });
    RevocationSpec { token_id: token_id.into(), expires_at, ..RevocationSpec::default() }
}

fn revocation(spec: RevocationSpec) -> Revocation {
    let name = Target::from_spec(&spec).unwrap().revocation_name();
    let metadata = Some(ObjectMeta { name, ..ObjectMeta::default() });
    Revocation { metadata, spec: Some(spec), ..Revocation::default() }
}

/// Admits a revocation and returns its expiry time.
fn revoke(view: &View, caller: &Identity, revocation: Revocation) -> Result<i64, Refusal> {
    let write = v1::CreateRequest { object: Some(revocation.into_object()), ..Default::default() };
    let operation = admit(view, caller, Write::Create(write), leader_inputs())?;
    let Some(Proposed::Create(log::Create { object: Some(object) })) = operation.action else {
        panic!("expected a create")
    };
    let spec = Revocation::from_object(&object).unwrap().spec.as_ref().unwrap();
    Ok(spec.expires_at.unwrap().seconds)
}

#[test]
fn a_thief_cannot_shorten_the_revocation_of_a_stolen_token() {
    let view = registry(CLUSTER);
    let own_revocation = |expiry| revocation(spec("t", expiry));
    for requested in [None, Some(2), Some(EXPIRY + 1)] {
        assert_eq!(
            revoke(&view, &eve("t"), own_revocation(requested)),
            Ok(EXPIRY),
            "{requested:?}"
        );
    }
    let mut owned = own_revocation(None);
    let owner = OwnerReference {
        kind: "Namespace".into(),
        name: "default".into(),
        uid: "uid-1".into(),
        ..Default::default()
    };
    owned.metadata.as_mut().unwrap().owner_references.push(owner);
    let mut with_finalizer = own_revocation(None);
    with_finalizer.metadata.as_mut().unwrap().finalizers.push("example.com/a".into());
    for refused in [owned, with_finalizer] {
        assert!(matches!(revoke(&view, &eve("t"), refused), Err(Refusal::Invalid(_))));
    }
    let other_token = revocation(spec("other", Some(2)));
    assert_eq!(
        revoke(&view, &admin(), other_token),
        Ok(2),
        "an authorized caller may set the expiry"
    );
}

/// Returns a registry that contains the revocation.
fn with_revocation(revocation: Revocation) -> View {
    with_revocation_at(0, revocation)
}

/// Returns a registry with the revocation, created when the leader's clock read `second`.
fn with_revocation_at(second: u64, revocation: Revocation) -> View {
    let mut state = registry(CLUSTER).to_state();
    let mut object = revocation.into_object();
    object.metadata_mut().unwrap().uid = "r".into();
    let caller = log::Caller { groups: vec![SERVERS_GROUP.into()], ..Default::default() };
    // The index is also the entry's timestamp, in milliseconds.
    let index = (state.applied_index() + 1).max(second * 1_000);
    propose(&mut state, index, &caller, Proposed::Create(log::Create { object: Some(object) }));
    state.view()
}

#[test]
fn no_later_write_shortens_a_revocation() {
    let view = with_revocation(revocation(spec("leaked", Some(EXPIRY))));
    let update = |expiry| {
        let object = Some(revocation(spec("leaked", Some(expiry))).into_object());
        admit(
            &view,
            &admin(),
            Write::Update(v1::UpdateRequest { object, ..Default::default() }),
            leader_inputs(),
        )
        .map(drop)
    };
    assert_eq!([update(EXPIRY), update(EXPIRY + 1)], [Ok(()), Ok(())]);
    for earlier in [EXPIRY - 1, 0] {
        let refused = update(earlier).unwrap_err().to_string();
        assert!(refused.contains("spec.expiresAt: is earlier than before"), "{refused}");
    }
    let stored = view.get(&Target::Token("leaked").revocation_key()).unwrap();
    assert_eq!(
        keep_later_expiry(Some(stored), spec("leaked", Some(1))),
        spec("leaked", Some(EXPIRY))
    );
    assert_eq!(
        keep_later_expiry(Some(stored), spec("leaked", Some(EXPIRY + 1))),
        spec("leaked", Some(EXPIRY + 1))
    );

    let mut owned = revocation(spec("other", None));
    let owner = OwnerReference {
        kind: "Namespace".into(),
        name: "default".into(),
        uid: "uid-1".into(),
        ..Default::default()
    };
    owned.metadata.as_mut().unwrap().owner_references.push(owner);
    let refused = revoke(&view, &admin(), owned).unwrap_err().to_string();
    assert!(
        refused.contains("metadata.ownerReferences: would allow the deletion of the revocation"),
        "{refused}"
    );
}

#[test]
fn future_credentials_of_a_subject_cannot_be_revoked() {
    // The clock reads one second.
    let subject_revocation = |generation| {
        revocation(RevocationSpec {
            subject: "user:eve".into(),
            generation,
            ..spec("", Some(EXPIRY))
        })
    };
    let view = registry(CLUSTER);
    for valid_generation in [0, 1, 6] {
        assert_eq!(
            revoke(&view, &admin(), subject_revocation(valid_generation)),
            Ok(EXPIRY),
            "{valid_generation}"
        );
    }
    for future_generation in [7, u64::MAX] {
        let refused =
            revoke(&view, &admin(), subject_revocation(future_generation)).unwrap_err().to_string();
        assert!(
            refused.contains("spec.generation: is ") && refused.contains("the limit is 5"),
            "{refused}"
        );
    }

    let update = |view: &View, generation| {
        let write = v1::UpdateRequest {
            object: Some(subject_revocation(generation).into_object()),
            ..Default::default()
        };
        let operation = admit(view, &admin(), Write::Update(write), leader_inputs())?;
        let Some(Proposed::Update(log::Update { object: Some(object) })) = operation.action else {
            panic!("expected an update")
        };
        Ok::<_, Refusal>(
            Revocation::from_object(&object).unwrap().spec.as_ref().unwrap().generation,
        )
    };
    // Repeated revocations, each of which advances the generation by a second, cannot exceed the
    // limit either.
    assert_eq!(
        [
            update(&with_revocation(subject_revocation(5)), 0),
            update(&with_revocation(subject_revocation(6)), 6)
        ],
        [Ok(6), Ok(6)]
    );
    for new_generation in [0, 7] {
        let Refusal::Invalid(problems) =
            update(&with_revocation(subject_revocation(6)), new_generation).unwrap_err()
        else {
            panic!("expected invalid fields")
        };
        assert!(problems[0].hint.contains("try again in 1 s"), "{problems:?}");
    }

    // A revocation created by a leader whose clock was ahead can still be advanced.
    let view = with_revocation_at(99, subject_revocation(100));
    assert_eq!([update(&view, 0), update(&view, 100)], [Ok(101), Ok(100)]);
    assert!(update(&view, 105).is_err());
}

#[test]
fn a_revocation_object_may_name_only_the_certificate_of_its_author() {
    let view = registry(CLUSTER);
    let with_certificate = |role, name: &str, group: &str| {
        let certificate_serial = "4a4b".to_owned();
        Identity { token_id: String::new(), certificate_serial, ..identity(role, name, &[group]) }
    };
    let ann = with_certificate(Role::User, "ann", "system:admins");
    let server = with_certificate(Role::Server(ServerId(1)), "system:server:1", SERVERS_GROUP);
    let revocation_of = |serial: &str| {
        revocation(RevocationSpec {
            certificate_serial: serial.to_owned(),
            ..RevocationSpec::default()
        })
    };
    assert!(revoke(&view, &ann, revocation_of("4a4b")).is_ok());
    let mut object = revocation_of("4a4c").into_object();
    object.fill_type_meta();
    let create = || v1::CreateRequest { object: Some(object.clone()), ..Default::default() };
    let inner = v1::TxnOperation { operation: Some(Inner::Create(create())) };
    let manifest = manifest::to_value(&object).to_string().into();
    let field_manager = "ann".to_owned();
    for write in [
        Write::Create(create()),
        Write::Txn(v1::TxnRequest { success: vec![inner], ..Default::default() }),
        Write::Apply(v1::ApplyRequest { manifest, field_manager, ..Default::default() }),
    ] {
        let refused = admit(&view, &ann, write, leader_inputs()).unwrap_err().to_string();
        assert!(refused.contains("spec.certificateSerial: names a certificate"), "{refused}");
    }
    assert!(revoke(&view, &server, revocation_of("4a4b")).is_err(), "this would remove a server");
}

#[test]
fn revoking_a_short_token_lasts_as_long_as_the_longest_token_of_its_login() {
    let short = Identity { expires_at: 60, ..eve("t") };
    assert_eq!(revoke(&registry(CLUSTER), &short, revocation(spec("t", None))), Ok(EXPIRY));
}

#[test]
fn a_revocation_that_expires_too_early_does_not_cover_the_request() {
    let stored = |expiry| {
        let view = registry_with([revocation(spec("t", expiry))]);
        view.get(&Target::Token("t").revocation_key()).unwrap().clone()
    };
    for (expiry, requested, covers) in [
        (Some(10), Some(10), true),
        (Some(10), Some(11), false),
        (Some(10), None, false),
        (Some(LIFETIME_MAX), None, true),
        (None, Some(10), true),
    ] {
        assert_eq!(
            covers_revocation(&stored(expiry), &spec("t", requested)),
            covers,
            "{expiry:?}, {requested:?}"
        );
    }
    let subject_revocation =
        RevocationSpec { subject: "user:eve".into(), ..RevocationSpec::default() };
    assert!(
        !covers_revocation(&stored(None), &subject_revocation),
        "a subject may always have newer credentials"
    );
}

#[test]
fn self_revocations_of_one_subject_leave_room_for_others() {
    let revocations_by = |name: &str, count: usize| {
        let name = name.to_owned();
        let nth_revocation = move |number: usize| {
            revocation(RevocationSpec {
                revoked_by: name.clone(),
                ..spec(&format!("{name}-{number}"), Some(EXPIRY))
            })
        };
        (0..count).map(nth_revocation)
    };
    let first = "system:serviceaccount:a:one";
    let second = "system:serviceaccount:a:two";
    let view = registry_with(
        revocations_by(first, OWN_REVOCATIONS_MAX - 1)
            .chain(revocations_by("ann", OWN_REVOCATIONS_MAX)),
    );
    let revoke_own = |view: &View, username: &str| {
        revoke(
            view,
            &Identity { username: username.into(), ..eve("t") },
            revocation(spec("t", None)),
        )
    };
    assert_eq!(revoke_own(&view, second), Ok(EXPIRY));
    assert_eq!(revoke_own(&view, "eve"), Ok(EXPIRY));
    assert!(matches!(revoke_own(&view, "ann"), Err(Refusal::Invalid(_))));

    let full = registry_with(revocations_by(first, OWN_REVOCATIONS_MAX));
    assert!(
        matches!(revoke_own(&full, second), Err(Refusal::Invalid(_))),
        "service accounts of a namespace share the limit"
    );
    assert_eq!(revoke_own(&full, "system:serviceaccount:b:one"), Ok(EXPIRY));
}
