//! `bossctl describe`: prints objects in detail, with their events.

use boss_client::Query;
use boss_proto::{key::Key, kind::Kind, object::Resource, v1};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session, output, pod_selector,
    target::{self, ObjectSelection, Target},
    terminal,
};

use super::get;

pub(super) async fn run(args: &args::Describe, session: &Session) -> Result<Exit, Failure> {
    let selection = ObjectSelection {
        references: &args.references,
        files: &args.files,
        labels: args.labels.as_deref(),
        all: matches!(target::parse(&args.references), Ok(Target::All(_))),
        all_namespaces: args.all_namespaces,
        ..ObjectSelection::default()
    };
    let keys = selection.non_empty_keys(session).await?;
    let first = keys.first().cloned();
    let describe_one = async |key: &Key| {
        if Some(key) != first.as_ref() {
            terminal::print("\n");
        }
        describe(key, args, session).await
    };
    Ok(target::for_each(keys, describe_one).await)
}

async fn describe(key: &Key, args: &args::Describe, session: &Session) -> Result<(), Failure> {
    let mut object = terminal::with_spinner("querying", target::fetch(key, session)).await?;
    get::ManagedFields::shown_if(args.show_managed_fields).filter(&mut object);
    let events = match terminal::with_spinner("querying", list_events(key, &object, session)).await
    {
        Ok(events) => events,
        // Permission to read the object does not imply permission to list its events.
        Err(failure) => {
            terminal::note(&failure.to_string());
            Vec::new()
        }
    };
    terminal::print(&output::describe(&object, &events, session.now()));
    if let Some(labels) = pod_selector::labels(&object) {
        let pods = Query::all(Kind::Pod).in_namespace(&*key.namespace).labels(labels);
        let listed = terminal::with_spinner("querying", session.client.list(&pods)).await;
        let pods = listed.map_err(|error| Failure::from_client("cannot list the pods", &error))?;
        let table = output::list(
            &pods.objects,
            output::Format::default(),
            output::Scope::OneNamespace,
            session.now(),
        );
        terminal::print(&format!("\n{table}"));
    }
    Ok(())
}

/// The namespace that stores the events of cluster-scoped objects.
const CLUSTER_EVENTS_NAMESPACE: &str = "default";

/// Lists the events of one object. They are stored in its namespace, so that users restricted to
/// that namespace can read them.
async fn list_events(
    key: &Key,
    object: &v1::Object,
    session: &Session,
) -> Result<Vec<v1::Event>, Failure> {
    let uid = object.metadata().map_or("", |metadata| &metadata.uid);
    let namespace =
        if key.kind.is_namespaced() { &*key.namespace } else { CLUSTER_EVENTS_NAMESPACE };
    let query =
        Query::all(Kind::Event).in_namespace(namespace).fields(format!("involvedObject.uid={uid}"));
    let listed = session.client.list(&query).await;
    let listed = listed.map_err(|error| Failure::from_client("cannot list the events", &error))?;
    Ok(listed
        .objects
        .into_iter()
        .filter_map(|object| v1::Event::try_from_object(object).ok())
        .collect())
}
