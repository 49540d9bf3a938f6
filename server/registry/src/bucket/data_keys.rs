//! Creates the key that encrypts a namespace's snapshots, when a controller first needs it. It is
//! a Secret, so it is resealed on rotation and is part of every backup. The garbage collector
//! deletes it with the namespace.

use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    v1::{ObjectMeta, OwnerReference, Secret},
};

use crate::{
    bucket::{DATA_KEY, Storage, data_key_secret},
    leader::{Leader, Write, was_written},
};

/// Returns the namespace's data key, creating it if there is none.
pub async fn ensure(
    leader: &Leader,
    storage: &Storage,
    namespace: &str,
) -> Result<[u8; 32], String> {
    let view = leader.view();
    let key = data_key_secret(&view, namespace)?;
    if view.get(&key).is_some() {
        return storage.data_key(&view, namespace);
    }
    let failed = |error: &dyn std::fmt::Display| format!("cannot create a data key: {error}");
    let owner = view.get(&Key::cluster(Kind::Namespace, namespace)).map(|record| OwnerReference {
        kind: Kind::Namespace.to_string(),
        name: namespace.to_owned(),
        uid: record.metadata().uid.clone(),
        ..OwnerReference::default()
    });
    let metadata = ObjectMeta {
        name: key.name.clone(),
        namespace: key.namespace.clone(),
        uid: Uid::random().to_string(),
        owner_references: owner.into_iter().collect(),
        ..ObjectMeta::default()
    };
    let bytes = boss_base::sealing::random::<32>().map_err(|error| failed(&error))?;
    let mut secret = Secret {
        metadata: Some(metadata),
        r#type: "Opaque".to_owned(),
        data: [(DATA_KEY.to_owned(), bytes.to_vec().into())].into(),
        immutable: true,
        ..Secret::default()
    };
    storage.sealer().seal(&view, &mut secret).map_err(|error| failed(&error))?;
    for outcome in
        leader.write(vec![Write::create(secret)]).await.map_err(|error| failed(&error))?
    {
        was_written(&outcome, &key).map_err(|error| failed(&error))?;
    }
    // A concurrent call may have won, so use the stored key.
    storage.data_key(&leader.view(), namespace)
}
