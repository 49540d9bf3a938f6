//! Tests of the Kubernetes matching rules, and of host isolation between namespaces.

use boss_proto::{manifest, object::Resource, v1::Ingress};
use proptest::{prelude::*, test_runner::RngSeed};

use super::*;
use crate::{Failure, Target};

fn backend(service: &str) -> String {
    format!("{{service: {{name: {service}, port: {{number: 80}}}}}}")
}

/// Builds a rule in YAML. Each path is `TYPE PATH SERVICE`.
fn rule(host: &str, paths: &[&str]) -> String {
    let path = |text: &&str| {
        let words: Vec<&str> = text.split(' ').collect();
        format!("{{pathType: {}, path: '{}', backend: {}}}", words[0], words[1], backend(words[2]))
    };
    let paths: Vec<String> = paths.iter().map(path).collect();
    format!("{{host: '{host}', http: {{paths: [{}]}}}}", paths.join(", "))
}

fn ingress(namespace: &str, created: i64, spec: &str) -> Ingress {
    let text = format!(
        "apiVersion: boss.dev/v1\nkind: Ingress\nmetadata: {{name: web, namespace: {namespace}}}\nspec: {{{spec}}}"
    );
    let mut ingress =
        Ingress::try_from_object(manifest::from_yaml(&text).unwrap().remove(0)).unwrap();
    ingress.metadata.as_mut().unwrap().creation_timestamp =
        Some(pbjson_types::Timestamp { seconds: created, nanos: 0 });
    ingress
}

fn ingress_for_host(namespace: &str, created: i64, host: &str, path: &str) -> Ingress {
    let rule = rule(host, &[&format!("Prefix {path} web")]);
    ingress(namespace, created, &format!("tls: [{{secretName: tls}}], rules: [{rule}]"))
}

fn routes(ingresses: &[Ingress]) -> Routes {
    Routes::new(&ingresses.iter().collect::<Vec<_>>(), |_| true)
}

/// Records the granted hosts in each status, like the controller.
fn record(ingresses: &mut [Ingress]) {
    let claims = claim_hosts(&ingresses.iter().collect::<Vec<_>>());
    for (ingress, claims) in ingresses.iter_mut().zip(claims) {
        ingress.status.get_or_insert_default().hosts = claims.granted.into_iter().collect();
    }
}

/// Returns the backend as `NAMESPACE/SERVICE`, or an empty string for 404.
fn route(routes: &Routes, host: &str, path: &str) -> String {
    let target = Target { host: host.into(), path: path.into(), server_name: None };
    let found = routes
        .backend(&target)
        .map(|backend| format!("{}/{}", backend.service.namespace, backend.service.name));
    found.unwrap_or_default()
}

#[test]
fn the_longest_path_wins_and_a_prefix_matches_whole_segments() {
    let paths = ["Prefix /a short", "Prefix /a/b/ long", "Exact /a/b exact", "Exact /c/ slash"];
    let routes = routes(&[ingress("n", 1, &format!("rules: [{}]", rule("h", &paths)))]);
    for (path, expected) in [
        ("/a", "n/short"),
        ("/a/", "n/short"),
        ("/a/bc", "n/short"),
        ("/a/b", "n/exact"),
        ("//a//b", "n/exact"),
        ("/a/b/", "n/long"),
        ("/a//b/c", "n/long"),
        ("/c/", "n/slash"),
        ("/c//", "n/slash"),
        ("/c", ""),
        ("/ab", ""),
        ("/A", ""),
        ("/", ""),
    ] {
        assert_eq!(route(&routes, "h", path), expected, "{path}");
    }
}

#[test]
fn a_wildcard_matches_one_label_and_the_default_backend_matches_the_rest() {
    let rules = [rule("a.x", &["Prefix /a host"]), rule("*.x", &["Prefix /w wildcard"])].join(", ");
    let spec = format!("defaultBackend: {}, rules: [{rules}]", backend("default"));
    let routes = routes(&[ingress("n", 1, &spec)]);
    for (host, path, expected) in [
        ("a.x", "/a", "n/host"),
        ("a.x", "/w", "n/wildcard"),
        ("a.x", "/", "n/default"),
        ("b.x", "/w", "n/wildcard"),
        ("c.b.x", "/w", "n/default"),
        ("x", "/w", "n/default"),
    ] {
        assert_eq!(route(&routes, host, path), expected, "{host}{path}");
    }
}

#[test]
fn editing_an_older_ingress_cannot_take_a_host_until_its_owner_releases_it() {
    let mut ingresses =
        vec![ingress_for_host("old", 1, "old.x", "/"), ingress_for_host("new", 2, "shop.x", "/")];
    record(&mut ingresses);
    ingresses[0].spec = ingress_for_host("old", 1, "SHOP.x.", "/").spec;
    record(&mut ingresses);
    assert_eq!(route(&routes(&ingresses), "shop.x", "/"), "new/web");
    assert_eq!(
        claim_hosts(&[&ingresses[0], &ingresses[1]])[0].refused,
        ["shop.x".to_owned()].into()
    );
    assert_eq!(route(&routes(&ingresses[..1]), "shop.x", "/"), "old/web");
}

#[test]
fn the_host_owner_supplies_the_certificate_and_its_connections_reach_no_other_namespace() {
    let tls = "tls: [{hosts: [shop.x], secretName: stolen}, {hosts: [a.y], secretName: a}, {hosts: ['*.y'], secretName: any}]";
    let other = ingress("other", 1, &format!("{tls}, rules: [{}]", rule("*.y", &[])));
    let routes = routes(&[other, ingress_for_host("shop", 2, "shop.x", "/")]);
    let secret = |name| routes.secret(name).map(|key| format!("{}/{}", key.namespace, key.name));
    assert_eq!(secret("shop.x").unwrap(), "shop/tls");
    assert_eq!(secret("a.y").unwrap(), "other/a");
    assert_eq!(secret("b.y").unwrap(), "other/any");
    assert_eq!((secret("z"), secret("")), (None, None));
    let target =
        Target { host: "shop.x".into(), path: "/".into(), server_name: Some("a.y".into()) };
    assert_eq!(routes.backend(&target), Err(Failure::Misdirected));
}

#[test]
fn an_ingress_of_another_class_is_not_served_and_keeps_its_host() {
    let ingresses =
        [ingress_for_host("first", 1, "a.x", "/"), ingress_for_host("second", 2, "", "/")];
    let routes = Routes::new(&[&ingresses[0], &ingresses[1]], |ingress| *ingress == ingresses[1]);
    assert_eq!([route(&routes, "a.x", "/"), route(&routes, "b.x", "/")], ["", "second/web"]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(128) })]

    /// A namespace can lose a host only if the host was matched solely by a catch-all rule.
    #[test]
    fn a_later_ingress_changes_nothing_for_the_hosts_of_another_namespace(
        writes in prop::collection::vec((0..3_usize, 0..9_i64, 0..5_usize), 1..7),
    ) {
        const HOSTS: [&str; 5] = ["a.x", "b.x", "*.x", "*.a.x", ""];
        let mut ingresses: Vec<Ingress> = Vec::new();
        for (namespace, created, host) in writes {
            let namespace = format!("n{namespace}");
            let before = routes(&ingresses);
            let granted: Vec<String> = ingresses.iter().flat_map(|ingress| ingress.status.clone().unwrap().hosts).collect();
            ingresses.push(ingress_for_host(&namespace, created, HOSTS[host], "/"));
            record(&mut ingresses);
            let after = routes(&ingresses);
            for (name, wildcard) in [("a.x", "*.x"), ("b.x", "*.x"), ("c.x", "*.x"), ("c.a.x", "*.a.x"), ("z", "*")] {
                let is_owned = granted.iter().any(|host| host == name || host == wildcard);
                if is_owned && !route(&before, name, "/").starts_with(&namespace) {
                    prop_assert_eq!(route(&after, name, "/"), route(&before, name, "/"));
                    prop_assert_eq!(after.secret(name), before.secret(name));
                }
            }
        }
    }
}
