//! Converts E2B's network options to `spec.network`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use boss_proto::{
    egress::{Entry, NO_CLUSTER},
    v1,
};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::RULES_KEY;
use crate::compat::e2b::{Problem, secrets};

const ALL_TRAFFIC: &str = "0.0.0.0/0";
const ENTRIES_MAX: usize = 1_024;
/// Each secret is looked up.
const REFERENCES_MAX: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(in crate::compat::e2b) struct Options {
    pub(in crate::compat::e2b) allow_public_traffic: Option<bool>,
    pub(in crate::compat::e2b) mask_request_host: Option<String>,
    #[serde(rename = "allow_internet_access")]
    pub(in crate::compat::e2b) allow_internet_access: Option<bool>,
    allow_out: Option<Vec<String>>,
    deny_out: Option<Vec<String>>,
    rules: Option<BTreeMap<String, Vec<Rule>>>,
    egress_proxy: Option<Proxy>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Rule {
    transform: Transform,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Transform {
    headers: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Proxy {
    address: String,
    username: Option<String>,
    password: Option<String>,
    tls: Value,
}

/// The result of a conversion.
#[derive(Default)]
pub(super) struct Converted {
    pub(super) network: v1::Network,
    /// The name of the Secret for `values`.
    pub(super) secret: String,
    /// The header values and the proxy's login, which readers of the pod must not see.
    pub(super) values: BTreeMap<String, String>,
    /// The references in the placeholders of E2B secrets.
    pub(super) references: BTreeSet<String>,
}

impl Options {
    pub(super) fn convert(&self, secret: String) -> Result<Converted, Problem> {
        let mut converted = Converted { secret, ..Converted::default() };
        "nat".clone_into(&mut converted.network.mode);
        self.convert_lists(&mut converted.network)?;
        if let Some(proxy) = &self.egress_proxy {
            converted.set_proxy(proxy)?;
        }
        if let Some(rules) = self.rules.as_ref().filter(|rules| !rules.is_empty()) {
            converted.values.insert(RULES_KEY.to_owned(), json!(rules).to_string());
            // The last matching header wins, so the most specific host comes last.
            let mut hosts = Vec::from_iter(rules);
            hosts.sort_by_key(|(host, _)| (!host.starts_with('*'), host.len()));
            for (host, rules) in hosts {
                converted.add_credential(host, rules)?;
            }
        }
        Ok(converted)
    }

    /// The options as `get_info` returns them, except for those with secrets.
    pub(super) fn detail(&self) -> BTreeMap<String, Value> {
        let proxy = self
            .egress_proxy
            .as_ref()
            .map(|proxy| json!({ "address": proxy.address, "username": proxy.username }));
        let fields = [
            ("allowOut", json!(self.allow_out)),
            ("denyOut", json!(self.deny_out)),
            ("egressProxy", json!(proxy)),
        ];
        fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(name, value)| (name.to_owned(), value))
            .collect()
    }

    /// E2B allows the internet except `denyOut`, and always allows `allowOut`. In a pod the deny
    /// list wins, so the allowed networks are cut out of it.
    fn convert_lists(&self, network: &mut v1::Network) -> Result<(), Problem> {
        let allowed = self.allow_out.as_deref().unwrap_or_default();
        let denied = self.deny_out.as_deref().unwrap_or_default();
        let entry = |target: &String| {
            if target == ALL_TRAFFIC { "internet".to_owned() } else { target.clone() }
        };
        network.egress = allowed.iter().map(entry).collect();
        if self.allow_internet_access != Some(false)
            && !denied.iter().any(|cidr| cidr == ALL_TRAFFIC)
        {
            network.egress.push("internet".to_owned());
            network.deny = deny_list(denied, allowed)?;
        }
        network.egress.dedup();
        network.egress.push(NO_CLUSTER.to_owned());
        Ok(())
    }
}

fn deny_list(denied: &[String], allowed: &[String]) -> Result<Vec<String>, Problem> {
    let parse = |text: &String| match text.parse::<Entry>() {
        Ok(Entry::Network { address, bits, port: None }) => IpNet::new(address, bits).ok(),
        _ => None,
    };
    if !denied.is_empty() && denied.len() + allowed.len() > ENTRIES_MAX {
        return Err(format!("network.denyOut: at most {ENTRIES_MAX} entries with allowOut").into());
    }
    let denied: Option<Vec<IpNet>> = denied.iter().map(parse).collect();
    let denied =
        denied.ok_or_else(|| Problem::invalid("network.denyOut: must be IP addresses or CIDRs"))?;
    let allowed: Vec<IpNet> = allowed.iter().filter_map(parse).collect();
    let rest = IpNet::aggregate(&denied).into_iter().flat_map(|cidr| subtract(cidr, &allowed));
    Ok(rest.map(|cidr| cidr.to_string()).collect())
}

/// Returns the parts of a network that are outside all `holes`.
fn subtract(network: IpNet, holes: &[IpNet]) -> Vec<IpNet> {
    if holes.iter().any(|hole| hole.contains(&network)) {
        return Vec::new();
    }
    let inside: Vec<IpNet> = holes.iter().copied().filter(|hole| network.contains(hole)).collect();
    if inside.is_empty() {
        return vec![network];
    }
    let halves = network.subnets(network.prefix_len() + 1).into_iter().flatten();
    halves.flat_map(|half| subtract(half, &inside)).collect()
}

impl Converted {
    fn set_proxy(&mut self, proxy: &Proxy) -> Result<(), Problem> {
        if !proxy.tls.is_null() && proxy.tls["enabled"].as_bool() != Some(false) {
            return Err(Problem::unsupported("network.egressProxy.tls"));
        }
        let upstream = self.network.proxy.get_or_insert_default();
        upstream.url = format!("socks5://{}", proxy.address);
        if let Some(username) = &proxy.username {
            upstream.secret_name.clone_from(&self.secret);
            self.values.insert("username".to_owned(), username.clone());
            self.values.insert("password".to_owned(), proxy.password.clone().unwrap_or_default());
        } else if proxy.password.is_some() {
            return Err(Problem::invalid("network.egressProxy.password: needs a username"));
        }
        Ok(())
    }

    fn add_credential(&mut self, host: &str, rules: &[Rule]) -> Result<(), Problem> {
        let headers = rules.iter().flat_map(|rule| &rule.transform.headers);
        let headers: BTreeMap<_, _> =
            headers.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect();
        let mut credential =
            v1::PodCredential { hosts: vec![host.to_ascii_lowercase()], ..Default::default() };
        for (name, value) in headers {
            let parts = self.header_parts(value).map_err(|problem| {
                format!("network.rules: header {name:?} of {host:?} {problem}")
            })?;
            credential.headers.push(v1::CredentialHeader { name, parts });
        }
        self.network.credentials.push(credential);
        Ok(())
    }

    fn header_parts(
        &mut self,
        mut value: &str,
    ) -> Result<Vec<v1::CredentialHeaderPart>, &'static str> {
        if value.contains(char::is_control) {
            return Err("has a control character");
        }
        let mut keys = Vec::new();
        while let Some((text, rest)) = value.split_once("${e2b.") {
            let placeholder = rest.strip_prefix("secrets.").and_then(|rest| rest.split_once('}'));
            let (reference, rest) =
                placeholder.ok_or("has a placeholder that is not a secret's")?;
            keys.extend(self.store(text));
            keys.push(secrets::selector(reference));
            self.references.insert(reference.to_owned());
            if self.references.len() > REFERENCES_MAX {
                return Err("exceeds the limit of 64 secrets in all rules");
            }
            value = rest;
        }
        keys.extend(self.store(value));
        let part =
            |key| v1::CredentialHeaderPart { text: String::new(), secret_key_ref: Some(key) };
        Ok(keys.into_iter().map(part).collect())
    }

    fn store(&mut self, text: &str) -> Option<v1::SecretKeySelector> {
        if text.is_empty() {
            return None;
        }
        let key = format!("header-{}", self.values.len());
        self.values.insert(key.clone(), text.to_owned());
        Some(v1::SecretKeySelector { name: self.secret.clone(), key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::body;

    fn convert(options: &Value) -> Result<v1::Network, String> {
        let options: Options = body::parse(options.to_string().as_bytes())?;
        Ok(options.convert("own".to_owned()).map_err(|problem| problem.message)?.network)
    }

    #[test]
    fn allowed_destinations_override_denied_ones() {
        for (options, egress, deny) in [
            (json!({}), "internet no-cluster", ""),
            (json!({"allow_internet_access": false}), "no-cluster", ""),
            (
                json!({"denyOut": [ALL_TRAFFIC], "allowOut": ["pypi.org"]}),
                "pypi.org no-cluster",
                "",
            ),
            (
                json!({"allowOut": [ALL_TRAFFIC], "denyOut": ["192.0.2.1"]}),
                "internet no-cluster",
                "",
            ),
            (
                json!({"allowOut": ["192.0.2.1"], "denyOut": ["192.0.2.0/30"]}),
                "192.0.2.1 internet no-cluster",
                "192.0.2.0/32 192.0.2.2/31",
            ),
        ] {
            let network = convert(&options).unwrap();
            assert_eq!([network.egress.join(" "), network.deny.join(" ")], [egress, deny]);
        }
    }

    #[test]
    fn an_invalid_or_unsupported_option_is_rejected_by_name() {
        for field in ["denyOut", "rules", "dnsServers"] {
            let error = convert(&json!({ field: ["a.test"] })).unwrap_err();
            assert!(error.contains(field), "{error}");
        }
    }
}
