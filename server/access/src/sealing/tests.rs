//! Tests of sealing, in particular that data sealed for one object opens only for that object.

use boss_base::sealing::new_key_line;
use boss_proto::v1::{ManagedFields, ObjectMeta, SealingKeySpec};
use boss_server_fixtures::registry_of;

use super::*;

const CANARY: &str = "canary-in-clear-text";

fn ring() -> (KeyRing, String) {
    let ring = KeyRing::parse(&new_key_line().unwrap()).unwrap();
    let id = ring.ids().next().unwrap().to_owned();
    (ring, id)
}

fn sealer() -> (Sealer, String) {
    let (ring, id) = ring();
    (Sealer::with_keys("c1".into(), ring), id)
}

fn secret(name: &str, uid: &str) -> Secret {
    let metadata = ObjectMeta {
        name: name.into(),
        namespace: "default".into(),
        uid: uid.into(),
        ..ObjectMeta::default()
    };
    let data = [("password".to_owned(), Bytes::from(CANARY))].into();
    Secret { metadata: Some(metadata), data, ..Secret::default() }
}

fn contains_canary(bytes: &[u8]) -> bool {
    bytes.windows(CANARY.len()).any(|window| window == CANARY.as_bytes())
}

fn key(id: &str, phase: &str) -> Object {
    let metadata = Some(ObjectMeta { name: id.to_owned(), ..ObjectMeta::default() });
    let spec = Some(SealingKeySpec { phase: phase.to_owned(), ..SealingKeySpec::default() });
    SealingKey { metadata, spec, ..SealingKey::default() }.into_object()
}

#[test]
fn a_sealed_secret_hides_its_data_and_round_trips() {
    let (sealer, id) = sealer();
    let mut sealed = secret("s", "u1");
    sealer.seal_with(&id, &mut sealed).unwrap();
    assert!(!contains_canary(&sealed.to_vec()));
    assert_eq!(sealer.open(&sealed).unwrap(), secret("s", "u1"));
}

#[test]
fn sealed_data_does_not_open_for_another_object() {
    let (sealer, id) = sealer();
    let mut sealed = secret("s", "u1");
    sealer.seal_with(&id, &mut sealed).unwrap();
    let stolen =
        Secret { sealed: sealed.sealed.clone(), data: Default::default(), ..secret("mine", "u1") };
    assert!(sealer.open(&stolen).is_err(), "another name");
    let stolen =
        Secret { sealed: sealed.sealed.clone(), data: Default::default(), ..secret("s", "u2") };
    assert!(sealer.open(&stolen).is_err(), "another uid");
    let other_cluster = Sealer::with_keys("c2".into(), ring().0);
    assert!(other_cluster.open(&sealed).is_err(), "another cluster and key");
    let metadata = sealed.metadata.as_ref();
    assert!(
        sealer.open_bytes(sealed.sealed.as_ref().unwrap(), Kind::SigningKey, metadata).is_err(),
        "another kind"
    );
}

#[test]
fn sealing_requires_an_active_key() {
    let (sealer, id) = sealer();
    let mut sealed = secret("s", "u1");
    let result = sealer.seal(&registry_of(vec![key(&id, WAITING)]), &mut secret("s", "u1"));
    assert!(matches!(result, Err(Error::NoActiveKey(_))), "{result:?}");
    sealer.seal(&registry_of(vec![key("00", RETIRED), key(&id, ACTIVE)]), &mut sealed).unwrap();
    assert_eq!(sealed.sealed.unwrap().key_id, id);
}

#[test]
fn readers_see_clear_text_and_writers_neither_that_nor_the_sealed_form() {
    let (sealer, id) = sealer();
    let mut sealed = secret("s", "u1");
    sealer.seal_with(&id, &mut sealed).unwrap();
    sealed.metadata.get_or_insert_default().managed_fields = vec![ManagedFields::default()];
    let record = Record::new(sealed.into_object()).unwrap();
    assert!(!contains_canary(record.encoded()));
    assert!(contains_canary(&sealer.encode_for_reader(&record).unwrap()));
    let for_writer = redacted(&record);
    let for_writer = Secret::from_object(&for_writer).unwrap();
    assert!(for_writer.data.is_empty() && for_writer.sealed.is_none());
    assert!(for_writer.metadata.as_ref().unwrap().managed_fields.is_empty());
    // A server without the key returns an error, not the sealed form.
    let empty = Sealer::with_keys("c1".into(), KeyRing::default());
    assert_eq!(empty.encode_for_reader(&record), Err(Error::Sealing(SealError::UnknownKey { id })));
}

#[test]
fn a_server_proves_its_key_under_its_own_name_only() {
    use boss_proto::{ids::ServerId, peer::v1::ProveSealingKeyRequest};
    let (sealer, id) = sealer();
    let request = ProveSealingKeyRequest { key_id: id.clone(), challenge: vec![7; 32].into() };
    let first = sealer.prove(ServerId(1), &request);
    let second = sealer.prove(ServerId(2), &request);
    assert!(
        !first.proof.is_empty() && first.proof != second.proof,
        "the proof of one server is of no use to another"
    );
    let other = ProveSealingKeyRequest { key_id: "other".into(), ..request };
    assert!(sealer.prove(ServerId(1), &other).proof.is_empty());
}
