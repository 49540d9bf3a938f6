//! `bossctl volume`: lists, restores and purges the volumes that no claim uses, and takes
//! snapshots of claims, clones and moves them.

mod snapshots;

use boss_client::{DeleteOptions, Error};
use boss_proto::{
    claims::{RESTORE_ON_NODE, RESTORE_RETAINED},
    ids::Uid,
    key::Key,
    kind::Kind,
    v1::{self, PersistentVolumeClaim, ReleasedVolume},
};
use bossctl_args::{self as args, ReportFormat};
use bossctl_runtime::{
    Exit, Failure, Session,
    output::{self, clean},
    terminal,
};

use super::image::size;

const HEADERS: [&str; 8] =
    ["ID", "NAMESPACE", "CLAIM", "STATE", "SIZE", "NODE", "DELETED", "EXPIRES"];
const LIST_FAILED: &str = "cannot list the volumes";

pub(super) async fn run(args: args::Volume, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Volume::Ls(args) => list(&args, session).await,
        args::Volume::Snapshot(args) => snapshots::snapshot(&args, session).await,
        args::Volume::Clone(args) => snapshots::clone(&args, session).await,
        args::Volume::Move(args) => snapshots::move_claim(&args, session).await,
        args::Volume::Restore(args) => match &args.snapshot {
            Some(name) => snapshots::restore(name, args.claim.as_deref(), session).await,
            None => restore(&args, session).await,
        },
        args::Volume::Purge(args) => purge(&args, session).await,
    }
}

async fn list(args: &args::ListVolumes, session: &Session) -> Result<Exit, Failure> {
    let namespace = if args.all_namespaces { "" } else { &session.namespace };
    let volumes = list_released(namespace, session).await?;
    match args.output {
        ReportFormat::Table if volumes.is_empty() => {
            terminal::note("no released volumes; `bossctl get pvc` lists the volumes of claims");
        }
        ReportFormat::Table => terminal::print(&table(&volumes)),
        ReportFormat::Json => {
            terminal::print(&format!("{:#}\n", serde_json::json!({ "items": volumes })))
        }
    }
    Ok(Exit::Ok)
}

async fn restore(args: &args::RestoreVolume, session: &Session) -> Result<Exit, Failure> {
    const ACTION: &str = "cannot restore the volume";
    let id_or_name = args.volume.as_deref().unwrap_or_default();
    let volume = find(ACTION, id_or_name, args.node.as_deref(), session).await?;
    if volume.namespace != session.namespace && !session.namespace_given {
        let reason = format!("it is not from namespace {}", session.namespace);
        return Err(
            Failure::bad_input(ACTION, reason).with_hint("specify the claim's namespace with -n")
        );
    }
    let name = args.claim.as_ref().unwrap_or(&volume.claim_name);
    if name.is_empty() {
        let reason = "the name of its claim is unknown";
        return Err(Failure::bad_input(ACTION, reason).with_hint("specify one with --claim"));
    }
    let claims = session.client.api::<PersistentVolumeClaim>(&session.namespace);
    // An existing claim may have lost its directory. The node never overwrites a directory.
    let created = match claims.get(name).await {
        Ok(claim) if claim.status.as_ref().is_none_or(|status| status.node_name.is_empty()) => {
            let reason = format!("claim {} exists, is Pending and has no files", clean(name));
            let hint = "delete it first, or restore as another claim with --claim";
            return Err(Failure::new(Exit::Conflict, ACTION, reason).with_hint(hint));
        }
        Err(Error::NotFound(_)) => {
            claims.create(claim_for(&volume, &session.namespace, name)).await.map(Some)
        }
        result => result.map(|_| None),
    };
    let created = created.map_err(|error| Failure::from_client(ACTION, &error))?;
    let request = v1::RestoreVolumeRequest {
        node_name: volume.node_name.clone(),
        id: volume.id.clone(),
        namespace: session.namespace.clone(),
        claim_name: name.clone(),
    };
    if let Err(error) = session.client.restore_volume(request).await {
        let is_refused =
            matches!(error, Error::NotFound(_) | Error::Forbidden(_) | Error::Precondition(_));
        if let Some(metadata) = created.and_then(|claim| claim.metadata).filter(|_| is_refused) {
            let key = Key::new(Kind::PersistentVolumeClaim, metadata.namespace, metadata.name);
            let options =
                DeleteOptions { uid: Some(Uid::new(metadata.uid)), ..DeleteOptions::default() };
            if let Err(error) = session.client.delete(&key, &options).await {
                terminal::note(&format!(
                    "warning: failed to delete the empty claim {key}: {error}"
                ));
            }
        }
        return Err(Failure::from_client(ACTION, &error));
    }
    terminal::print(&format!("persistentvolumeclaims/{} restored\n", clean(name)));
    Ok(Exit::Ok)
}

async fn purge(args: &args::PurgeVolumes, session: &Session) -> Result<Exit, Failure> {
    const ACTION: &str = "cannot purge the volume";
    for id_or_name in &args.volumes {
        let ReleasedVolume { node_name, id, .. } =
            find(ACTION, id_or_name, args.node.as_deref(), session).await?;
        let purged = session.client.purge_volume(v1::PurgeVolumeRequest { node_name, id }).await;
        let purged = purged.map_err(|error| Failure::from_client(ACTION, &error))?;
        terminal::print(&format!("volume {} purged\n", clean(&purged.id)));
    }
    Ok(Exit::Ok)
}

async fn list_released(namespace: &str, session: &Session) -> Result<Vec<ReleasedVolume>, Failure> {
    let list = session.client.released_volumes(namespace).await;
    let mut list = list.map_err(|error| Failure::from_client(LIST_FAILED, &error))?;
    list.volumes.sort_by_key(|volume| volume.released_at.map(|at| at.seconds));
    if list.unavailable_node_count > 0 {
        let nodes = match &*list.unavailable_nodes {
            [] => list.unavailable_node_count.to_string(),
            names => clean(&names.join(", ")),
        };
        terminal::note(&format!("warning: the list omits nodes that did not respond: {nodes}"));
    }
    Ok(list.volumes)
}

/// Finds a released volume: by claim name in the current namespace, or by ID in any namespace that
/// the caller may list.
async fn find(
    action: &str,
    id_or_name: &str,
    node: Option<&str>,
    session: &Session,
) -> Result<ReleasedVolume, Failure> {
    let mut volumes = list_released(&session.namespace, session).await?;
    volumes.retain(|volume| volume.id == id_or_name || volume.claim_name == id_or_name);
    if volumes.is_empty() {
        volumes = match session.client.released_volumes("").await {
            Ok(list) => list.volumes,
            Err(Error::Forbidden(_)) => Vec::new(),
            Err(error) => return Err(Failure::from_client(LIST_FAILED, &error)),
        };
        volumes.retain(|volume| volume.id == id_or_name);
    }
    volumes.retain(|volume| node.is_none_or(|node| volume.node_name == node));
    if volumes.len() > 1 {
        terminal::note(table(&volumes).trim_end());
        let reason = format!("{} volumes match {id_or_name:?}", volumes.len());
        return Err(
            Failure::bad_input(action, reason).with_hint("choose one by its ID, or with --node")
        );
    }
    volumes.pop().ok_or_else(|| {
        let reason =
            format!("released volume {id_or_name:?} not found in namespace {}", session.namespace);
        Failure::new(Exit::NotFound, action, reason).with_hint("bossctl volume ls")
    })
}

/// Builds a claim like the volume's original one, bound to the volume's node.
fn claim_for(volume: &ReleasedVolume, namespace: &str, name: &str) -> PersistentVolumeClaim {
    let mut metadata = v1::ObjectMeta {
        name: name.to_owned(),
        namespace: namespace.to_owned(),
        labels: volume.claim_labels.clone(),
        annotations: [(RESTORE_ON_NODE.to_owned(), volume.node_name.clone())].into(),
        ..v1::ObjectMeta::default()
    };
    if volume.state == "Retained" {
        metadata.annotations.insert(RESTORE_RETAINED.to_owned(), "true".to_owned());
    }
    let mut spec =
        volume.claim_spec.clone().unwrap_or_else(|| snapshots::spec_for_size(&volume.size));
    spec.data_source = None;
    PersistentVolumeClaim { metadata: Some(metadata), spec: Some(spec), ..Default::default() }
}

fn table(volumes: &[ReleasedVolume]) -> String {
    let row = |volume: &ReleasedVolume| {
        vec![
            volume.id.clone(),
            volume.namespace.clone(),
            volume.claim_name.clone(),
            volume.state.clone(),
            size(&volume.size),
            volume.node_name.clone(),
            volume.released_at.map(|at| output::rfc3339(at.seconds)).unwrap_or_default(),
            volume.expires_at.map_or_else(|| "never".to_owned(), |at| output::rfc3339(at.seconds)),
        ]
    };
    output::plain(&HEADERS, &volumes.iter().map(row).collect::<Vec<_>>())
}
