//! `bossctl patch`: changes only the fields that a patch names. The servers accept JSON merge
//! patches; other patch types are converted to one here, with a precondition on the version that
//! they were applied to.

use boss_client::{Error, PatchOptions, WriteOptions};
use boss_kubernetes::patch::{self, Dialect, difference, differs_from_merge};
use boss_proto::{key::Key, manifest, v1};
use bossctl_args::{self as args, PatchType as Type};
use bossctl_runtime::{Exit, Failure, Session, manifests, target, terminal};
use serde_json::Value;

use super::apply;

/// The limit on attempts after conflicts. Controllers write a workload constantly during a rollout.
const ATTEMPTS_MAX: usize = 10;

/// A function that applies a patch to an object.
type Apply = fn(Value, &Value) -> Result<Value, patch::Error>;

pub(super) async fn run(args: &args::Patch, session: &Session) -> Result<Exit, Failure> {
    let (kind, name) = target::parse_one(&args.references)?;
    target::reject_namespace(kind, session)?;
    let key = target::key(session, kind, &name);
    let patch = read(args).map_err(|reason| Failure::bad_input(patch_action(&key), reason))?;
    // Unlike kubectl, the default is not strategic, because scripts rely on lists being replaced.
    let r#type = args.r#type.unwrap_or(Type::Merge);
    if patch.is_array() && r#type != Type::Json {
        let reason = "the patch is a list of operations";
        return Err(Failure::bad_input(patch_action(&key), reason).with_hint("pass --type json"));
    }
    let object = match r#type {
        Type::Json => patch_client_side(&key, patch::json, &patch, args, session).await?,
        Type::Strategic if differs_from_merge(&patch) => {
            let strategic: Apply =
                |object, changes| patch::strategic(object, changes, Dialect::Bossctl);
            patch_client_side(&key, strategic, &patch, args, session).await?
        }
        Type::Strategic | Type::Merge => {
            let sent = send(&key, &patch, None, args, session).await;
            let object = sent.map_err(|error| Failure::from_client(patch_action(&key), &error))?;
            if args.r#type.is_none() && differs_from_merge(&patch) {
                terminal::note("warning: lists were replaced; --type strategic merges their items");
            }
            object
        }
    };
    apply::warn_if_terminating(&object);
    terminal::print(&format!("{}/{name} patched{}\n", kind.plural(), args.dry_run.suffix()));
    Ok(Exit::Ok)
}

fn read(args: &args::Patch) -> Result<Value, String> {
    let text = match &args.patch_file {
        Some(file) => {
            manifests::read_text(file).map_err(|error| format!("{}: {error}", file.display()))?
        }
        None => args.patch.clone().unwrap_or_default(),
    };
    // Parse JSON strictly: with a missing quote it would be valid YAML with another meaning.
    if text.trim_start().starts_with(['{', '[']) && text.contains('"') {
        serde_json::from_str(&text).map_err(|error| format!("the patch is not JSON: {error}"))
    } else {
        manifest::value_from_yaml(&text)
            .map_err(|error| format!("the patch is neither JSON nor YAML: {error}"))
    }
}

async fn patch_client_side(
    key: &Key,
    apply: Apply,
    patch: &Value,
    args: &args::Patch,
    session: &Session,
) -> Result<v1::Object, Failure> {
    let mut attempts = 1;
    loop {
        let object = terminal::with_spinner("querying", target::fetch(key, session)).await?;
        let before = manifest::to_value(&object);
        let after_offset = apply(before.clone(), patch)
            .map_err(|error| Failure::bad_input(patch_action(key), error))?;
        let preconditions = object.metadata().map(|metadata| v1::Preconditions {
            resource_version: Some(metadata.resource_version),
            uid: Some(metadata.uid.clone()),
        });
        match send(key, &difference(&before, &after_offset), preconditions, args, session).await {
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            sent => return sent.map_err(|error| Failure::from_client(patch_action(key), &error)),
        }
    }
}

async fn send(
    key: &Key,
    merge_patch: &Value,
    preconditions: Option<v1::Preconditions>,
    args: &args::Patch,
    session: &Session,
) -> Result<v1::Object, Error> {
    let write = WriteOptions {
        dry_run: args.dry_run.is_enabled(),
        field_manager: args.field_manager.clone(),
    };
    let options = PatchOptions { status: args.status, preconditions, write };
    terminal::with_spinner("patching", Box::pin(session.client.patch(key, merge_patch, &options)))
        .await
}

fn patch_action(key: &Key) -> String {
    format!("cannot patch {key}")
}
