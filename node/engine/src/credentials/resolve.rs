//! Turns a pod's credentials and their Secrets into the proxy's configuration. Pure: no I/O.

use std::collections::BTreeMap;

use boss_guest::trust;
use boss_node_network::proxy::{
    ca::fingerprint,
    config::{Config, Restrictions, Rule, Upstream},
};
use boss_node_services::objects::FetchedObjects;
use boss_proto::{credentials, egress::Entry, ids::Uid, key::Key, kind::Kind, v1};

/// The limit for the values of one credential together. Few servers accept larger headers.
const VALUES_BYTES_MAX: usize = 16 << 10;
/// Over HTTP/2, Debian 12's git sends corrupt packs or hangs in large pushes to a nearby server.
const GIT_OVER_HTTP1: (&str, &str) = ("GIT_CONFIG_PARAMETERS", "'http.version=HTTP/1.1'");

pub(super) fn uid(pod: &v1::Pod) -> Uid {
    Uid::from(pod.metadata.as_ref().map_or("", |metadata| metadata.uid.as_str()))
}

fn namespace(pod: &v1::Pod) -> &str {
    pod.metadata.as_ref().map_or("", |metadata| metadata.namespace.as_str())
}

/// Returns the Secret with the CA key, if the pod has credentials.
pub(super) fn ca_secret(pod: &v1::Pod) -> Option<Key> {
    let has_credentials = !credentials::of(pod.spec.as_ref()?).is_empty();
    has_credentials.then(|| credentials::ca_secret(namespace(pod)))
}

/// Returns all Secrets that the proxy needs for a pod.
pub(super) fn secrets(pod: &v1::Pod) -> Vec<Key> {
    let names = pod.spec.iter().flat_map(credentials::secret_names);
    names.map(|name| Key::new(Kind::Secret, namespace(pod), name)).chain(ca_secret(pod)).collect()
}

/// A placeholder depends only on the variable's name, so it stays valid in forks and snapshots.
fn placeholder(variable: &str) -> String {
    format!("boss-placeholder-{}", fingerprint(variable.as_bytes()))
}

/// Returns the variables of every container: placeholders, and the settings of clients.
pub(super) fn variables(spec: &v1::PodSpec) -> BTreeMap<String, String> {
    let names = credentials::of(spec).iter().map(|credential| &credential.env);
    let placeholders =
        names.filter(|name| !name.is_empty()).map(|name| (name.clone(), placeholder(name)));
    let settings = trust::VARIABLES.into_iter().chain([GIT_OVER_HTTP1]);
    settings.map(|(name, value)| (name.to_owned(), value.to_owned())).chain(placeholders).collect()
}

pub(super) fn config(pod: &v1::Pod, secrets: &FetchedObjects) -> Config {
    let Some(spec) = &pod.spec else { return Config::default() };
    let values = || Values { namespace: namespace(pod), secrets, bytes: 0, problem: None };
    let ca_key =
        ca_secret(pod).and_then(|key| secrets.get(&key)?.as_ref()?.get(credentials::CA_KEY));
    let aliases = spec.host_aliases.iter().flat_map(|alias| {
        alias.hostnames.iter().filter_map(|name| Some((name.clone(), alias.ip.parse().ok()?)))
    });
    let denied = spec.network.iter().flat_map(|network| &network.deny);
    let denied_hosts = denied.filter_map(|entry| match entry.parse::<Entry>() {
        Ok(Entry::Host { name, .. }) => Some(name),
        _ => None,
    });
    Config {
        uid: uid(pod).to_string(),
        namespace: namespace(pod).to_owned(),
        ca_key: ca_key.map(|key| String::from_utf8_lossy(key).into_owned()).unwrap_or_default(),
        rules: credentials::of(spec).iter().map(|credential| rule(credential, values())).collect(),
        aliases: aliases.collect(),
        denied_hosts: denied_hosts.collect(),
        upstream: spec.network.as_ref().and_then(|network| upstream(network, values())),
    }
}

fn rule(credential: &v1::PodCredential, mut values: Values<'_>) -> Rule {
    let mut rule = Rule {
        hosts: credential.hosts.iter().filter_map(|host| credentials::parse_host(host)).collect(),
        methods: credential.methods.clone(),
        paths: credential.paths.clone(),
        ..Rule::default()
    };
    if let Some(selector) = &credential.secret_key_ref {
        rule.placeholder =
            Some((placeholder(&credential.env), values.get(&selector.name, &selector.key)));
    }
    for header in &credential.headers {
        let mut text = String::new();
        for part in &header.parts {
            text.push_str(&part.text);
            if let Some(selector) = &part.secret_key_ref {
                let value = values.get(&selector.name, &selector.key);
                text.push_str(&value);
                rule.header_secrets.push(value);
            }
        }
        rule.headers.push((header.name.clone(), text));
    }
    Rule { problem: values.problem, ..rule }
}

fn upstream(network: &v1::Network, mut values: Values<'_>) -> Option<Upstream> {
    let proxy = network.proxy.as_ref()?;
    let name = &proxy.secret_name;
    let login =
        (!name.is_empty()).then(|| (values.get(name, "username"), values.get(name, "password")));
    let mut restrictions = Restrictions::default();
    restrictions.policy.egress.clone_from(&network.egress);
    restrictions.policy.deny.clone_from(&network.deny);
    Some(Upstream { url: proxy.url.clone(), login, problem: values.problem, restrictions })
}

/// Looks up the values of one credential, and records why one is unusable.
struct Values<'a> {
    namespace: &'a str,
    secrets: &'a FetchedObjects,
    bytes: usize,
    problem: Option<String>,
}

impl Values<'_> {
    fn get(&mut self, name: &str, key: &str) -> String {
        self.find(name, key).unwrap_or_else(|problem| {
            self.problem = Some(problem);
            String::new()
        })
    }

    fn find(&mut self, name: &str, key: &str) -> Result<String, String> {
        let secret = self.secrets.get(&Key::new(Kind::Secret, self.namespace, name));
        let secret = secret.and_then(Option::as_ref);
        let secret = secret.ok_or_else(|| format!("Secret {name} does not exist: create it"))?;
        let value =
            secret.get(key).ok_or_else(|| format!("Secret {name} has no key {key:?}: add it"))?;
        self.bytes += value.len();
        if self.bytes > VALUES_BYTES_MAX {
            return Err(format!(
                "key {key:?} of Secret {name} is too long: a credential has at most {VALUES_BYTES_MAX} bytes"
            ));
        }
        // A value from a file usually ends with a newline.
        let text = str::from_utf8(value).ok().map(|text| text.trim_end_matches(['\r', '\n']));
        let text = text.filter(|text| !text.contains(char::is_control));
        text.map(str::to_owned)
            .ok_or_else(|| format!("key {key:?} of Secret {name} must be one line of text"))
    }
}
