//! `bossctl diff`: shows what applying manifests would change, or how objects changed between two
//! revisions. Read-only.

use std::collections::{BTreeMap, BTreeSet};

use boss_client::{Error, Query, Read, WriteOptions};
use boss_gateway::manifests::{is_in_new_namespace, to_apply};
use boss_proto::{ids::Revision, key::Key, kind::Kind, manifest::Manifest, v1};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session, manifests,
    output::{Side, diff},
    target::{self, Target},
    terminal,
};

use super::get::{self, ManagedFields};

/// Runs the command. As with diff(1), exit code 1 means only that there are differences.
pub(super) async fn run(args: &args::Diff, session: &Session) -> Result<Exit, Failure> {
    let result = compare(args, session).await;
    result.map_err(|failure| Failure { exit: failure_exit(failure.exit), ..failure })
}

/// Remaps the generic failure code, so that a failure is not mistaken for a difference.
fn failure_exit(exit: Exit) -> Exit {
    if exit == Exit::Failed { Exit::BadInput } else { exit }
}

async fn compare(args: &args::Diff, session: &Session) -> Result<Exit, Failure> {
    if !args.files.is_empty() {
        return Ok(diff_files(args, session).await);
    }
    let fields = ManagedFields::shown_if(args.show_managed_fields);
    let from = args.from.unwrap_or_default();
    let reads = [Read::At(Revision(from)), get::read_mode(args.to)];
    let pairs = match target::parse(&args.references)? {
        Target::All(kinds) => {
            let kind = target::single_kind(&kinds)?;
            fetch_all_pairs(&get::query_all(kind, &args.selection, session), reads, session).await?
        }
        Target::Named(named) => {
            get::refuse_selection(&args.selection)?;
            let keys: Vec<Key> =
                named.iter().map(|(kind, name)| target::key(session, *kind, name)).collect();
            fetch_named_pairs(&keys, reads, session).await?
        }
    };
    let from = format!("revision {from}");
    let to = args.to.map_or_else(|| "now".to_owned(), |to| format!("revision {to}"));
    let texts = pairs.into_iter().map(|(mut before, mut after_offset)| {
        before.iter_mut().chain(&mut after_offset).for_each(|object| fields.filter(object));
        diff(
            Side { object: before.as_ref(), label: &from },
            Side { object: after_offset.as_ref(), label: &to },
        )
    });
    Ok(print_diff(&texts.collect::<String>()))
}

async fn fetch_all_pairs(
    query: &Query,
    reads: [Read; 2],
    session: &Session,
) -> Result<Vec<Pair>, Failure> {
    let list = async |read| {
        let listed = terminal::with_spinner("querying", session.client.list_at(query, read)).await;
        listed.map(by_key).map_err(|error| compare_failure(query.kind.plural(), &error))
    };
    Ok(pairs(list(reads[0]).await?, list(reads[1]).await?))
}

async fn fetch_named_pairs(
    keys: &[Key],
    reads: [Read; 2],
    session: &Session,
) -> Result<Vec<Pair>, Failure> {
    let mut pairs = Vec::new();
    for key in keys {
        let pair = (find(key, reads[0], session).await?, find(key, reads[1], session).await?);
        if pair == (None, None) {
            let reason = "the object does not exist at either revision";
            return Err(Failure::new(Exit::NotFound, format!("cannot compare {key}"), reason));
        }
        pairs.push(pair);
    }
    Ok(pairs)
}

/// Converts a client error. A compacted revision is reported as not found, because exit code 1 must
/// mean a difference.
fn compare_failure(subject: impl std::fmt::Display, error: &Error) -> Failure {
    let failure = Failure::from_client(format!("cannot compare {subject}"), error);
    match error {
        Error::Expired { .. } => Failure { exit: Exit::NotFound, ..failure },
        _ => failure,
    }
}

fn print_diff(text: &str) -> Exit {
    terminal::print(text);
    if text.is_empty() { Exit::Ok } else { Exit::Failed }
}

type Pair = (Option<v1::Object>, Option<v1::Object>);

fn by_key(listed: boss_client::Objects) -> BTreeMap<Key, v1::Object> {
    listed.objects.into_iter().filter_map(|object| Some((object.key()?, object))).collect()
}

/// Pairs the old and new version of every object that exists at either revision, in key order.
fn pairs(before: BTreeMap<Key, v1::Object>, after: BTreeMap<Key, v1::Object>) -> Vec<Pair> {
    let mut pairs: BTreeMap<Key, Pair> =
        before.into_iter().map(|(key, object)| (key, (Some(object), None))).collect();
    for (key, object) in after {
        pairs.entry(key).or_default().1 = Some(object);
    }
    pairs.into_values().collect()
}

async fn find(key: &Key, read: Read, session: &Session) -> Result<Option<v1::Object>, Failure> {
    match terminal::with_spinner("querying", session.client.get_at(key, read)).await {
        Ok(object) => Ok(Some(object)),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(compare_failure(key, &error)),
    }
}

/// Prints the diff of each manifest, and continues after a failure. The exit code of a failure
/// takes precedence over that of a difference.
async fn diff_files(args: &args::Diff, session: &Session) -> Exit {
    let mut exit = Exit::Ok;
    let mut first_failure = None;
    let mut namespaces = BTreeSet::new();
    for read in manifests::read(&args.files) {
        let text = match read {
            Ok(manifest) => {
                let compared = diff_manifest(args, session, manifest, &mut namespaces);
                terminal::with_spinner("comparing", Box::pin(compared)).await
            }
            Err(failure) => Err(failure),
        };
        match text {
            Ok(text) if text.is_empty() => {}
            Ok(text) => exit = print_diff(&text),
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure_exit(failure.exit)));
            }
        }
    }
    first_failure.unwrap_or(exit)
}

/// Diffs a manifest with a server-side dry run, so the result is exactly what `apply` would store.
/// `namespaces` are those that the preceding manifests would create.
async fn diff_manifest(
    args: &args::Diff,
    session: &Session,
    mut manifest: Manifest,
    namespaces: &mut BTreeSet<String>,
) -> Result<String, Failure> {
    let key = manifests::resolve_key(&mut manifest.object, session)?;
    let mut before = find(&key, Read::Linearizable, session).await?;
    let options = WriteOptions { dry_run: true, field_manager: args.field_manager.clone() };
    let desired = to_apply(&manifest);
    let mut after_offset =
        match session.client.apply(&desired, args.force_conflicts, &options).await {
            Err(error) if is_in_new_namespace(&error, &key, namespaces) => manifest.object,
            after_offset => after_offset.map_err(|error| compare_failure(&key, &error))?,
        };
    if key.kind == Kind::Namespace && before.is_none() {
        namespaces.insert(key.name.clone());
    }
    let fields = ManagedFields::shown_if(args.show_managed_fields);
    for object in before.iter_mut().chain([&mut after_offset]) {
        fields.filter(object);
        // A quota's usage is computed on read.
        if let Some(v1::object::Body::ResourceQuota(quota)) = &mut object.body {
            quota.status = None;
        }
        // An uncommitted object has no revision.
        if let Some(metadata) = object.metadata_mut() {
            metadata.resource_version = 0;
        }
    }
    Ok(diff(
        Side { object: before.as_ref(), label: "now" },
        Side { object: Some(&after_offset), label: "applied" },
    ))
}
