//! Named volumes of `run --volume`: creates the PersistentVolumeClaims that do not exist yet. They outlive the pod.

use std::collections::BTreeSet;

use boss_client::Error;
use boss_proto::{
    kind::Kind,
    object::Resource,
    v1::{
        ObjectMeta, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, StorageAmount,
        VolumeResources,
    },
};
use bossctl_runtime::{Failure, Session, target, terminal};

/// The size of a new claim. A claim must request one, and the command line has no option for it.
const SIZE: &str = "1Gi";

/// Returns the names of the pod's claims that do not exist.
pub(super) async fn missing(pod: &Pod, session: &Session) -> Result<Vec<String>, Failure> {
    let volumes = pod.spec.iter().flat_map(|spec| &spec.volumes);
    let claims = volumes.filter_map(|volume| volume.persistent_volume_claim.as_ref());
    let mut missing = Vec::new();
    for name in claims.map(|claim| &claim.claim_name).collect::<BTreeSet<_>>() {
        let key = target::key(session, Kind::PersistentVolumeClaim, name);
        match terminal::with_spinner("querying", session.client.get(&key)).await {
            Err(Error::NotFound(_)) => missing.push(name.clone()),
            // A user can mount a claim without permission to read it. An invalid claim name is
            // reported when the pod goes through admission.
            Ok(_) | Err(Error::Forbidden(_) | Error::Invalid { .. }) => {}
            Err(error) => return Err(Failure::from_client(format!("cannot get {key}"), &error)),
        }
    }
    Ok(missing)
}

/// Creates a claim and reports it, because a mistyped name would silently give an empty volume.
pub(super) async fn create(name: &str, session: &Session) -> Result<(), Failure> {
    let metadata = ObjectMeta {
        name: name.to_owned(),
        namespace: session.namespace.clone(),
        ..ObjectMeta::default()
    };
    let requests = Some(StorageAmount { storage: SIZE.to_owned() });
    let resources = Some(VolumeResources { requests, limits: None });
    let claim = PersistentVolumeClaim {
        metadata: Some(metadata),
        spec: Some(PersistentVolumeClaimSpec { resources, ..PersistentVolumeClaimSpec::default() }),
        ..PersistentVolumeClaim::default()
    };
    match terminal::with_spinner("writing", session.client.create(claim.into_object())).await {
        Ok(_) => terminal::note(&format!(
            "persistentvolumeclaims/{name} created ({SIZE}); to delete it, run: bossctl delete pvc {name}"
        )),
        // A concurrent command created the claim first.
        Err(Error::AlreadyExists(_)) => {}
        Err(error) => {
            return Err(Failure::from_client(format!("cannot create the volume {name}"), &error));
        }
    }
    Ok(())
}
