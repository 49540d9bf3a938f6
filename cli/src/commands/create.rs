//! `bossctl create` and `bossctl replace`: write complete objects from manifests, without merging.

use boss_client::{Error, WriteOptions};
use boss_proto::v1;
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, manifests, terminal};

use super::apply;

/// The write operation for each object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteMode {
    /// The object must not exist.
    Create,
    /// The object must exist.
    Replace,
}

impl WriteMode {
    fn verb_forms(self) -> (&'static str, &'static str) {
        match self {
            WriteMode::Create => ("create", "created"),
            WriteMode::Replace => ("replace", "replaced"),
        }
    }
}

pub(super) async fn run(
    args: &args::ManifestFiles,
    session: &Session,
    mode: WriteMode,
) -> Result<Exit, Failure> {
    let mut first_failure = None;
    for manifest in manifests::read(&args.files) {
        let written = match manifest {
            Ok(manifest) => {
                let object = if mode == WriteMode::Replace {
                    manifest.to_replace()
                } else {
                    manifest.object
                };
                terminal::with_spinner("writing", Box::pin(write(args, session, mode, object)))
                    .await
            }
            Err(failure) => Err(failure),
        };
        match written {
            Ok(line) => terminal::print(&line),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

async fn write(
    args: &args::ManifestFiles,
    session: &Session,
    mode: WriteMode,
    mut object: v1::Object,
) -> Result<String, Failure> {
    let (verb, past_tense) = mode.verb_forms();
    let name = display_name(&mut object, session)?;
    let options =
        WriteOptions { dry_run: args.dry_run.is_enabled(), field_manager: "bossctl".to_owned() };
    let result = match mode {
        WriteMode::Create => session.client.create_with(object, &options).await,
        WriteMode::Replace => session.client.update_with(object, &options).await,
    };
    let object = result
        .map_err(|error: Error| Failure::from_client(format!("cannot {verb} {name}"), &error))?;
    apply::warn_if_terminating(&object);
    let kind = object.kind().map_or("", boss_proto::kind::Kind::plural);
    let name = object.metadata().map_or("", |metadata| &metadata.name);
    Ok(format!("{kind}/{name} {past_tense}{}\n", args.dry_run.suffix()))
}

/// Returns the object's name for messages, and resolves its namespace. An object with
/// `generateName` has no name yet.
fn display_name(object: &mut v1::Object, session: &Session) -> Result<String, Failure> {
    let prefix =
        object.metadata().map(|metadata| metadata.generate_name.clone()).unwrap_or_default();
    let unnamed = object.metadata().is_some_and(|metadata| metadata.name.is_empty());
    if prefix.is_empty() || !unnamed {
        return manifests::resolve_key(object, session).map(|key| key.to_string());
    }
    let description = format!("an object named {prefix}…");
    let kind =
        object.kind().ok_or_else(|| Failure::bad_input(&*description, "the manifest is empty"))?;
    let metadata = object
        .metadata_mut()
        .ok_or_else(|| Failure::bad_input(&*description, "the manifest is empty"))?;
    manifests::resolve_namespace(kind, metadata, session, &description)?;
    Ok(description)
}
