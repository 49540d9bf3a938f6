//! Validation of a pod's credentials and upstream proxy. The author's permission to use their
//! Secrets is checked by `escalation`.

use std::collections::BTreeSet;

use boss_proto::{
    credentials,
    intent::ArtifactType,
    labels,
    limits::ENV_SOURCES_MAX,
    v1::{CredentialHeader, PodCredential, PodSpec, SecretKeySelector, UpstreamProxy},
};

use super::Report;
use crate::validate::basic_kinds::config_key_problem;

const FIELD: &str = "spec.network.credentials";
/// The limit for the credentials of a pod, and for each list in them.
const ENTRIES_MAX: usize = 32;
/// Headers that frame or route a request.
const RESERVED_HEADERS: [&str; 7] =
    ["connection", "content-length", "host", "te", "trailer", "transfer-encoding", "upgrade"];

pub(super) fn check(stored: Option<&PodSpec>, spec: &PodSpec, report: &mut Report) {
    let Some(network) = spec.network.as_ref().filter(|_| credentials::needs_proxy(spec)) else {
        return;
    };
    if !matches!(network.mode.as_str(), "" | "nat") {
        let problem = format!("is {}, but credentials and a proxy need nat", network.mode);
        report.add("spec.network.mode", problem, "use a container or microVM with mode nat");
    }
    if let Some(proxy) = &network.proxy {
        check_proxy(proxy, report);
    }
    let artifact = spec.artifact.as_ref().and_then(|artifact| artifact.r#type.parse().ok());
    if matches!(artifact, Some(ArtifactType::DiskImage | ArtifactType::KernelImage))
        && !network.credentials.is_empty()
    {
        report.add(
            FIELD,
            "cannot be used with a disk image or kernel image",
            "use a container image",
        );
    }
    let bound = stored.filter(|stored| !stored.node_name.is_empty());
    for (field, credential) in entries(FIELD, &network.credentials, report) {
        check_credential(&field, credential, report);
        if let Some(bound) = bound {
            check_change(&field, credentials::of(bound), credential, report);
        }
    }
    check_secrets(spec, report);
}

/// Returns the entries of a list with their paths; none if it is too long.
fn entries<'a, T>(field: &str, list: &'a [T], report: &mut Report) -> Vec<(String, &'a T)> {
    if list.len() > ENTRIES_MAX {
        let problem = format!("has {} entries, the limit is {ENTRIES_MAX}", list.len());
        report.add(field, problem, "remove or combine entries");
        return Vec::new();
    }
    list.iter().enumerate().map(|(index, entry)| (format!("{field}[{index}]"), entry)).collect()
}

fn check_proxy(proxy: &UpstreamProxy, report: &mut Report) {
    // The URL is not quoted, because it may contain a password.
    let field = "spec.network.proxy.url";
    match credentials::parse_proxy_url(&proxy.url) {
        None => {
            let hint = "use http://HOST:PORT or socks5://HOST:PORT, and secretName for a login";
            report.add(field, "is not a proxy URL", hint);
        }
        Some((_, host, _)) if is_internal(&host) => {
            report.add(
                field,
                "is a loopback address or a Service",
                "use a proxy outside the cluster",
            );
        }
        Some(_) => {}
    }
    if !proxy.secret_name.is_empty() {
        report.check("spec.network.proxy.secretName", labels::check_dns_name(&proxy.secret_name));
    }
}

fn is_internal(host: &str) -> bool {
    host == "localhost"
        || host.ends_with(".cluster.local")
        || host.ends_with(".svc")
        || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn check_credential(field: &str, credential: &PodCredential, report: &mut Report) {
    let PodCredential { hosts, env, secret_key_ref, headers, methods, paths } = credential;
    if hosts.is_empty() {
        report.add(format!("{field}.hosts"), "is empty", "list the hosts that get the value");
    }
    for (field, host) in entries(&format!("{field}.hosts"), hosts, report) {
        if credentials::parse_host(host).is_none_or(|(name, _)| is_internal(&name)) {
            let problem = format!("{host:?} is not the name of a host outside the cluster");
            report.add(field, problem, "use a name such as api.example.com or *.example.com:8443");
        }
    }
    // The name also goes into a sudoers file.
    if !env.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        let problem = format!("{env:?} is not a variable name");
        report.add(format!("{field}.env"), problem, "use letters, digits and underscores");
    }
    if env.is_empty() != secret_key_ref.is_none() {
        report.add(field, "has only one of env and secretKeyRef", "set both, or use headers");
    }
    check_selector(field, secret_key_ref.as_ref(), report);
    for (field, header) in entries(&format!("{field}.headers"), headers, report) {
        check_header(&field, header, report);
    }
    for (field, method) in entries(&format!("{field}.methods"), methods, report) {
        if method.is_empty() || !method.bytes().all(|byte| byte.is_ascii_uppercase()) {
            report.add(field, format!("{method:?} is not a method"), "use upper case, as in GET");
        }
    }
    for (field, path) in entries(&format!("{field}.paths"), paths, report) {
        let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#*".contains(&byte));
        if !path.starts_with('/') || !is_plain || path.contains("/..") {
            let hint = "use a prefix such as /v1/models, without a query or wildcards";
            report.add(field, format!("{path:?} is not a path prefix"), hint);
        }
    }
}

fn check_header(field: &str, header: &CredentialHeader, report: &mut Report) {
    let name = http::HeaderName::try_from(header.name.as_str());
    if !name.is_ok_and(|name| !RESERVED_HEADERS.contains(&name.as_str())) {
        let problem = format!("{:?} is not a header that can be set", header.name);
        report.add(format!("{field}.name"), problem, "use a name such as Authorization");
    }
    for (field, part) in entries(&format!("{field}.parts"), &header.parts, report) {
        check_selector(&field, part.secret_key_ref.as_ref(), report);
        if part.text.contains(char::is_control) {
            report.add(format!("{field}.text"), "has a control character", "use one line of text");
        }
        if part.text.is_empty() == part.secret_key_ref.is_none() {
            report.add(field, "must have exactly one source", "use text or secretKeyRef");
        }
    }
}

fn check_selector(field: &str, selector: Option<&SecretKeySelector>, report: &mut Report) {
    let Some(SecretKeySelector { name, key }) = selector else { return };
    report.check(format!("{field}.secretKeyRef.name"), labels::check_dns_name(name));
    if let Some((problem, hint)) = config_key_problem(key) {
        report.add(format!("{field}.secretKeyRef.key"), problem, hint);
    }
}

/// A running process has already read its variables, and a CA that is constrained to the hosts.
fn check_change(field: &str, stored: &[PodCredential], new: &PodCredential, report: &mut Report) {
    let name = |host: &String| Some(credentials::parse_host(host)?.0);
    let known: Vec<String> = stored.iter().flat_map(|old| &old.hosts).filter_map(name).collect();
    for host in new.hosts.iter().take(ENTRIES_MAX).filter_map(name) {
        if !known.iter().any(|pattern| credentials::host_matches(pattern, &host)) {
            let problem = format!("cannot get the new host {host} once the pod is bound to a node");
            report.add(format!("{field}.hosts"), problem, "list it when you create the pod");
        }
    }
    if !new.env.is_empty() && stored.iter().all(|old| old.env != new.env) {
        let problem = "cannot be a new variable once the pod is bound to a node";
        report.add(format!("{field}.env"), problem, "use headers, or create a new pod");
    }
}

fn check_secrets(spec: &PodSpec, report: &mut Report) {
    let names = credentials::secret_names(spec);
    if names.len() > ENV_SOURCES_MAX {
        let problem = format!("reference {} secrets, the limit is {ENV_SOURCES_MAX}", names.len());
        report.add(FIELD, problem, "combine related values into one Secret");
        return;
    }
    let allowed: BTreeSet<&str> =
        spec.security.iter().flat_map(|security| &security.secrets).map(String::as_str).collect();
    for name in names {
        super::sources::check_allowed("spec.network", name, &allowed, report);
    }
}
