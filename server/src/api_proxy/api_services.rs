//! Resolves an APIService to pods. Its server learns the user from headers, which it trusts because
//! of the front proxy's client certificate.

use std::cmp::Reverse;

use boss_base::tls::{self, Pem};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ApiService, ApiServiceSpec, Secret},
};
use boss_raft_state::View;
use boss_server_objects::api_services::{certificate_key, delegated};
use http::{HeaderMap, HeaderValue};

use super::{ApiProxy, Destination, access::Access};

pub(super) fn find<'v>(view: &'v View, name: &str) -> Option<&'v ApiServiceSpec> {
    delegated(ApiService::from_object(&view.get(&Key::cluster(Kind::ApiService, name))?.object)?)
}

/// Omits unavailable APIs, which would make the discovery of every client fail.
pub(super) fn available_versions(view: &View) -> Vec<(String, String)> {
    let is_available = |api: &&ApiService| {
        let mut conditions = api.status.iter().flat_map(|status| &status.conditions);
        conditions.any(|condition| condition.r#type == "Available" && condition.status == "True")
    };
    let apis = view
        .list(Kind::ApiService, None)
        .filter_map(|record| ApiService::from_object(&record.object));
    let mut specs: Vec<_> = apis.filter(is_available).filter_map(delegated).collect();
    specs.sort_by_key(|spec| Reverse((spec.group_priority_minimum, spec.version_priority)));
    specs.into_iter().map(|spec| (spec.group.clone(), spec.version.clone())).collect()
}

impl ApiProxy {
    pub(super) fn api_destination(
        &self,
        view: &View,
        name: &str,
        access: &Access,
    ) -> Result<Destination, String> {
        let Some(spec @ ApiServiceSpec { service: Some(service), .. }) = find(view, name) else {
            return Err(format!("APIService {name} was removed"));
        };
        let mut headers = HeaderMap::new();
        let groups = access.user.groups.iter().map(|group| ("x-remote-group", group));
        for (header, name) in groups.chain([("x-remote-user", &access.user.username)]) {
            // The receiver would trim the value, and so see another name.
            let value =
                HeaderValue::from_bytes(name.as_bytes()).ok().filter(|_| name.trim() == name);
            headers.append(header, value.ok_or("the caller's name cannot be sent in a header")?);
        }
        let certificate = self.client_certificate(view);
        Ok(Destination {
            pods: self.webhooks.resolve(service, &access.caller.uid)?,
            host: format!("{}.{}.svc", service.name, service.namespace),
            path: String::new(),
            is_tls: true,
            ca_bundle: (!spec.insecure_skip_tls_verify).then(|| spec.ca_bundle.clone()),
            client_certificate: Some(certificate.ok_or("the front proxy has no certificate yet")?),
            headers,
        })
    }

    fn client_certificate(&self, view: &View) -> Option<tls::Identity> {
        let record = self.reads.sealer().decrypt_record(view.get(&certificate_key())?).ok()?;
        let data = &Secret::from_object(&record.object)?.data;
        let pem = |name: &str| data.get(name).map(|value| value.to_vec());
        let own = Some((pem("tls.crt")?, pem("tls.key")?));
        tls::Identity::from_pem(Pem { own, ca: pem("ca.crt")? }).ok()
    }
}
