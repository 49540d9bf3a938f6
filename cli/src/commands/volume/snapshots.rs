//! `bossctl volume snapshot`, `clone` and `move`, and `restore --snapshot`.

use std::time::Duration;

use boss_client::Error;
use boss_proto::{
    claims::awaits_data_source,
    kind::Kind,
    quantity::Bytes,
    storage_snapshots::{self, API_GROUP, Location, Phase},
    v1::{self, PersistentVolumeClaim, PersistentVolumeClaimSpec, StorageSnapshot},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output::clean, terminal};

/// How often a snapshot or claim is read while a command waits for it.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn snapshot(
    args: &args::SnapshotVolume,
    session: &Session,
) -> Result<Exit, Failure> {
    let action = format!("cannot take a snapshot of claim {}", args.claim);
    let failed = |error: Error| Failure::from_client(&*action, &error);
    let location = if args.bucket { Location::Bucket } else { Location::Peers };
    let spec = v1::StorageSnapshotSpec {
        claim_name: args.claim.clone(),
        location: location.to_string(),
        ..Default::default()
    };
    let metadata = Some(metadata(&args.name, session));
    let snapshots = session.client.api::<StorageSnapshot>(&session.namespace);
    let snapshot = StorageSnapshot { metadata, spec: Some(spec), ..Default::default() };
    let mut snapshot = snapshots.create(snapshot).await.map_err(failed)?;
    let waiting = async {
        let mut shown = String::new();
        while !args.no_wait && Phase::of(&snapshot) == Phase::Pending {
            let message = snapshot.status.take().unwrap_or_default().message;
            if !message.is_empty() && message != shown {
                terminal::note(&format!("waiting: {}", clean(&message)));
                shown = message;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            snapshot = snapshots.get(&args.name).await?;
        }
        Ok(())
    };
    terminal::with_spinner("waiting for the snapshot", Box::pin(waiting)).await.map_err(failed)?;
    let status = snapshot.status.clone().unwrap_or_default();
    if matches!(Phase::of(&snapshot), Phase::Failed | Phase::Lost) {
        return Err(Failure::new(Exit::Failed, &*action, clean(&status.message)));
    }
    if status.nodes.len() == 1 && !args.no_wait {
        terminal::note(
            "warning: no other node can store a copy: the snapshot is lost with its node",
        );
    }
    terminal::print(&format!("storagesnapshots/{} created\n", args.name));
    Ok(Exit::Ok)
}

pub(super) async fn restore(
    name: &str,
    claim: Option<&str>,
    session: &Session,
) -> Result<Exit, Failure> {
    let action = format!("cannot restore snapshot {name}");
    let failed = |error: Error| Failure::from_client(&*action, &error);
    let snapshots = session.client.api::<StorageSnapshot>(&session.namespace);
    let snapshot = snapshots.get(name).await.map_err(failed)?;
    let source = snapshot.spec.clone().unwrap_or_default().claim_name;
    if source.is_empty() {
        return Err(Failure::bad_input(&*action, "it is a snapshot of a pod, not of a claim"));
    }
    if let Some(obstacle) = storage_snapshots::obstacle(&snapshot) {
        return Err(Failure::new(Exit::Failed, &*action, clean(&obstacle)));
    }
    let claims = session.client.api::<PersistentVolumeClaim>(&session.namespace);
    let claim = claim.unwrap_or(&source);
    let spec = match claims.get(&source).await {
        Ok(_) if claim == source => {
            let reason = format!("claim {} exists", clean(claim));
            let hint = "delete it first, or restore as another claim with --claim";
            return Err(Failure::new(Exit::Conflict, &*action, reason).with_hint(hint));
        }
        Ok(original) => original.spec.unwrap_or_default(),
        Err(Error::NotFound(_)) => spec_for_size(&snapshot.status.unwrap_or_default().size),
        Err(error) => return Err(failed(error)),
    };
    let source = v1::TypedLocalObjectReference {
        api_group: API_GROUP.to_owned(),
        kind: Kind::StorageSnapshot.to_string(),
        name: name.to_owned(),
    };
    create_claim(&action, claim, spec, source, session).await
}

pub(super) async fn clone(args: &args::CloneVolume, session: &Session) -> Result<Exit, Failure> {
    let action = format!("cannot clone claim {}", args.claim);
    let claims = session.client.api::<PersistentVolumeClaim>(&session.namespace);
    let original = claims.get(&args.claim).await;
    let original = original.map_err(|error| Failure::from_client(&*action, &error))?;
    if original.status.is_none_or(|status| status.node_name.is_empty()) {
        let failure = Failure::new(Exit::Failed, &*action, "it is on no node yet");
        return Err(failure.with_hint("start a pod that uses it first"));
    }
    let source = v1::TypedLocalObjectReference {
        api_group: String::new(),
        kind: Kind::PersistentVolumeClaim.to_string(),
        name: args.claim.clone(),
    };
    create_claim(&action, &args.name, original.spec.unwrap_or_default(), source, session).await
}

pub(super) async fn move_claim(
    args: &args::MoveVolume,
    session: &Session,
) -> Result<Exit, Failure> {
    let moving = session.client.move_claim(&session.namespace, &args.claim, args.to.as_deref());
    let waiting = "moving the claim, which completes once no pod uses it";
    let node = terminal::with_spinner(waiting, Box::pin(moving)).await;
    let node = node.map_err(|error| {
        Failure::from_client(format!("cannot move claim {}", args.claim), &error)
    })?;
    terminal::print(&format!("persistentvolumeclaims/{} moved to {}\n", args.claim, clean(&node)));
    Ok(Exit::Ok)
}

/// Creates a claim, and waits until its content is determined.
async fn create_claim(
    action: &str,
    name: &str,
    spec: PersistentVolumeClaimSpec,
    source: v1::TypedLocalObjectReference,
    session: &Session,
) -> Result<Exit, Failure> {
    let failed = |error: Error| Failure::from_client(action, &error);
    let claims = session.client.api::<PersistentVolumeClaim>(&session.namespace);
    let spec = Some(PersistentVolumeClaimSpec { data_source: Some(source), ..spec });
    let claim = PersistentVolumeClaim {
        metadata: Some(metadata(name, session)),
        spec,
        ..Default::default()
    };
    let mut claim = claims.create(claim).await.map_err(failed)?;
    let waiting = async {
        while awaits_data_source(&claim) {
            let conditions = claim.status.take().unwrap_or_default().conditions;
            if let Some(problem) =
                conditions.iter().find(|condition| condition.reason == "SnapshotUnavailable")
            {
                let failure = Failure::new(Exit::Failed, action, clean(&problem.message));
                return Err(failure.with_hint(format!("bossctl delete pvc {name}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            claim = claims.get(name).await.map_err(failed)?;
        }
        Ok(())
    };
    terminal::with_spinner("waiting for the snapshot", Box::pin(waiting)).await?;
    terminal::print(&format!("persistentvolumeclaims/{name} created\n"));
    Ok(Exit::Ok)
}

/// The spec of a claim that is just large enough for files of this size.
pub(super) fn spec_for_size(size: &str) -> PersistentVolumeClaimSpec {
    let Bytes(bytes) = size.parse().unwrap_or_default();
    let storage = Bytes(bytes.max(1).next_multiple_of(1 << 20)).to_string();
    let requests = Some(v1::StorageAmount { storage });
    let resources = Some(v1::VolumeResources { requests, limits: None });
    PersistentVolumeClaimSpec { resources, ..Default::default() }
}

fn metadata(name: &str, session: &Session) -> v1::ObjectMeta {
    v1::ObjectMeta {
        name: name.to_owned(),
        namespace: session.namespace.clone(),
        ..Default::default()
    }
}
