//! Reports whether each APIService is available, and publishes the credentials by which extension
//! API servers recognize forwarded requests.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    pki::{CertificateAuthority, Subject},
};
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ApiService, ConfigMap, ObjectMeta, Secret},
};
use boss_raft_state::{Record, View};
use boss_server_access::sealing::Sealer;
use boss_server_controller::{
    Changes, Controller, ControllerContext, Error, Leader, NextRun, Write,
    conditions::{self, DesiredCondition},
    was_written,
};
use boss_server_objects::api_services::{FRONT_PROXY, certificate_key, delegated};
use boss_server_registry::webhooks::Webhooks;

/// The interval between checks while there is an APIService.
const INTERVAL: Duration = Duration::from_millis(500);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

type Problem = Box<dyn std::error::Error + Send + Sync>;

/// Maintains APIServices.
pub(crate) struct ApiServices {
    leader: Leader,
    clock: Arc<dyn Clock>,
    sealer: Sealer,
    webhooks: Webhooks,
    changes: Changes,
}

impl ApiServices {
    /// Creates the controller for one term.
    pub(crate) fn new(context: ControllerContext) -> Self {
        let ControllerContext { leader, clock, sealer, webhooks, .. } = context;
        Self { changes: leader.changes(&[Kind::ApiService]), leader, clock, sealer, webhooks }
    }

    fn status_write(&self, view: &View, record: &Record) -> Option<(Key, Write)> {
        let mut api = ApiService::from_object(&record.object)?.clone();
        let (status, reason, message) = match delegated(&api).and_then(|spec| spec.service.as_ref())
        {
            None => ("True", "Local", "the servers handle this API themselves".to_owned()),
            Some(service) => {
                let key = Key::new(Kind::Service, &*service.namespace, &*service.name);
                match self.webhooks.resolve(service, "") {
                    Ok(_) => ("True", "Passed", "the Service has a ready endpoint".to_owned()),
                    Err(problem) if view.get(&key).is_none() => {
                        ("False", "ServiceNotFound", problem)
                    }
                    Err(problem) => ("False", "MissingEndpoints", problem),
                }
            }
        };
        let available = DesiredCondition { r#type: "Available", status, reason, message: &message };
        let current = &mut api.status.get_or_insert_default().conditions;
        conditions::set(current, available, 0, self.clock.unix_millis())
            .then(|| (record.key.clone(), Write::status(record, api)))
    }

    /// Returns the next write for the front proxy's Secret, or for the ConfigMap with its CA.
    fn credential_write(&self, view: &View) -> Result<Option<(Key, Write)>, Problem> {
        let Some(record) = view.get(&certificate_key()) else {
            let mut secret = new_certificate()?;
            self.sealer.seal(view, &mut secret)?;
            return Ok(Some((certificate_key(), Write::create(secret))));
        };
        let record = self.sealer.decrypt_record(record)?;
        let ca = Secret::from_object(&record.object).and_then(|secret| secret.data.get("ca.crt"));
        let data = authentication_settings(str::from_utf8(ca.ok_or("it has no ca.crt")?)?);
        let key = Key::new(Kind::ConfigMap, "kube-system", "extension-apiserver-authentication");
        let write = match view.get(&key) {
            Some(stored) => ConfigMap::from_object(&stored.object)
                .filter(|map| map.data != data)
                .map(|map| Write::update(stored, ConfigMap { data, ..map.clone() })),
            None => Some(Write::create(ConfigMap {
                metadata: Some(new_metadata(&key)),
                data,
                ..ConfigMap::default()
            })),
        };
        Ok(write.map(|write| (key, write)))
    }
}

impl Controller for ApiServices {
    const NAME: &'static str = "api-services";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.list(Kind::ApiService, None).next().is_none() {
            return Ok(NextRun::OnChange);
        }
        let credential = self.credential_write(&view).map_err(|problem| Error::Refused {
            subject: certificate_key().to_string(),
            reason: problem.to_string(),
        })?;
        let (keys, writes): (Vec<Key>, Vec<Write>) = credential
            .into_iter()
            .chain(
                view.list(Kind::ApiService, None)
                    .filter_map(|record| self.status_write(&view, record)),
            )
            .unzip();
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(NextRun::Within(INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

/// Issues the certificate from a CA of its own, whose key is discarded. The cluster's CA would not
/// do: it also signs users and nodes, who could then assert any identity.
fn new_certificate() -> Result<Secret, Problem> {
    let ca = CertificateAuthority::generate("front-proxy-ca")?;
    let issued = ca.issue(&Subject {
        common_name: FRONT_PROXY.to_owned(),
        client_auth: true,
        lifetime: CERTIFICATE_LIFETIME,
        ..Subject::default()
    })?;
    let files = [
        ("ca.crt", ca.cert_pem().to_owned()),
        ("tls.crt", issued.cert_pem),
        ("tls.key", issued.key_pem),
    ];
    Ok(Secret {
        metadata: Some(new_metadata(&certificate_key())),
        r#type: "kubernetes.io/tls".to_owned(),
        data: files.into_iter().map(|(name, pem)| (name.to_owned(), pem.into())).collect(),
        ..Secret::default()
    })
}

fn authentication_settings(ca: &str) -> BTreeMap<String, String> {
    let list = |value: &str| format!("[{value:?}]");
    let settings = [
        // Kubernetes' library expects this key. The cluster's CA would let revoked users in.
        ("client-ca-file", ca.to_owned()),
        ("requestheader-client-ca-file", ca.to_owned()),
        ("requestheader-allowed-names", list(FRONT_PROXY)),
        ("requestheader-username-headers", list("X-Remote-User")),
        ("requestheader-group-headers", list("X-Remote-Group")),
        ("requestheader-extra-headers-prefix", list("X-Remote-Extra-")),
    ];
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn new_metadata(key: &Key) -> ObjectMeta {
    ObjectMeta {
        namespace: key.namespace.clone(),
        name: key.name.clone(),
        uid: Uid::random().to_string(),
        ..ObjectMeta::default()
    }
}
