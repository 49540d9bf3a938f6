//! Looks up custom kinds. The cluster is asked at most once, and only when a command meets a kind
//! that is not built in, so other commands make no extra request.

use std::{
    sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError},
    thread,
    time::Duration,
};

use boss_client::Config;
use boss_gateway::manifests::{definition_in, resolve_custom};
use boss_kubernetes::custom::{CustomForm, Table, discovery::find_by_name};
use boss_proto::{custom::Definition, kind::Kind, v1};

use crate::session;

/// A misspelled kind is reported after this time even if no server responds.
const TIMEOUT: Duration = Duration::from_secs(5);

static CLUSTER: OnceLock<Config> = OnceLock::new();
/// The definitions that are known without asking the cluster.
static DECLARED: LazyLock<Mutex<Vec<Arc<Definition>>>> =
    LazyLock::new(|| Mutex::new(vec![Definition::built_in().clone()]));
static FETCHED: LazyLock<Result<Vec<Arc<Definition>>, String>> = LazyLock::new(|| {
    let Some(config) = CLUSTER.get().cloned() else { return Ok(Vec::new()) };
    // Arguments and manifests are parsed synchronously, on the runtime's only thread.
    thread::spawn(move || fetch(config))
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
});

/// Sets the cluster to ask. The first call wins.
pub(crate) fn use_cluster(config: &Config) {
    CLUSTER.get_or_init(|| config.clone());
}

fn fetch(config: Config) -> Result<Vec<Arc<Definition>>, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| error.to_string())?;
    runtime.block_on(async {
        let client = session::connect(config).map_err(|failure| failure.to_string())?;
        let response = tokio::time::timeout(TIMEOUT, client.custom_resources()).await;
        response.map_err(|_| "no server responded".to_owned())?.map_err(|error| error.to_string())
    })
}

/// Searches the declared definitions, and then the cluster's.
fn search<T>(mut find: impl FnMut(&[Arc<Definition>]) -> Result<T, String>) -> Result<T, String> {
    let declared = find(&DECLARED.lock().unwrap_or_else(PoisonError::into_inner));
    declared.or_else(|problem| match &*FETCHED {
        Ok(definitions) => find(definitions),
        Err(error) => Err(format!("{problem} (custom kinds could not be looked up: {error})")),
    })
}

fn definition(name: &str) -> Result<Arc<Definition>, String> {
    search(|definitions| match find_by_name(definitions, name).collect::<Vec<_>>()[..] {
        [] => Err("the resource type does not exist".to_owned()),
        [definition] => Ok(definition.clone()),
        [first, second, ..] => {
            Err(format!("the name is ambiguous: write {} or {}", first.name(), second.name()))
        }
    })
}

/// Resolves a custom kind as users type it.
pub(crate) fn kind(name: &str) -> Result<Kind, String> {
    Ok(definition(name)?.kind())
}

/// Whether a kind is namespaced. The kind of a manifest without a namespace cannot tell.
pub(crate) fn is_namespaced(of: Kind) -> bool {
    of.is_namespaced() || (of.is_custom() && kind(of.as_str()).is_ok_and(Kind::is_namespaced))
}

/// Gives a custom object from a manifest its kind. A definition also applies to later manifests.
pub fn resolve(object: &mut v1::Object) -> Result<(), String> {
    if let Some(definition) = definition_in(object) {
        let mut declared = DECLARED.lock().unwrap_or_else(PoisonError::into_inner);
        declared.retain(|other| other.name() != definition.name());
        declared.push(definition);
    }
    let Some(object) = object.custom_mut() else { return Ok(()) };
    let kind = search(|definitions| resolve_custom(object, definitions).map(Definition::kind));
    kind.map(drop)
}

/// Returns the printer columns of a custom kind.
pub(crate) fn table(kind: Kind) -> Option<Table> {
    if !kind.is_custom() {
        return None;
    }
    Some(Table::new(&CustomForm::storage(&definition(kind.as_str()).ok()?)?))
}
