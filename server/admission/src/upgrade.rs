//! Rejects writes that some server would not understand during a rolling upgrade.

use boss_proto::{
    kind::Kind,
    labels,
    limits::NAME_LEN_MAX,
    object::Resource,
    percent::Count,
    references, released, size, sysctls,
    v1::{DaemonSet, Object, ResourceQuota, Secret, object::Body, txn_operation::Operation},
};
use boss_raft_state::{ApplyVersion, quota::QuotaResource};
use boss_server_access::{auth::Identity, error::Refusal};

use super::{AdmissionContext, Write};

/// The maximum number of fields listed in one error.
const LISTED_MAX: usize = 8;
/// The limit for annotations, and for the keys and values of a secret, before apply version 9.
const SMALL_BYTES_MAX: usize = 64 * 1024;

impl AdmissionContext<'_> {
    /// Rejects fields and kinds that older servers would drop. A newer agent cannot know the
    /// servers' versions, so its unsupported fields are removed instead; it reports them again when
    /// it finds them missing.
    pub(super) fn check_supported_fields(&self, object: &mut Object) -> Result<(), Refusal> {
        self.drop_preserved_if_unsupported(object);
        let version = self.view.apply_version();
        if version >= ApplyVersion::WITH_ALL_FIELDS {
            return Ok(());
        }
        super::queue::drop_if_unsupported(version, object);
        // Older servers let every lease expire.
        if let Some(Body::Lease(lease)) = &mut object.body {
            lease.spec.get_or_insert_default().persistent &=
                version >= ApplyVersion::WITH_EXTENSIONS;
        }
        match reject_newer_fields(version, object) {
            Err(_) if self.identity.node().is_some() => {
                *object = released::without_newer_fields(object, version.number());
                Ok(())
            }
            result => result,
        }
    }

    /// Rejects enumerated values that older servers would misread. Runs after validation, which
    /// rejects values that no version knows.
    pub(super) fn check_supported_values(&self, object: &Object) -> Result<(), Refusal> {
        let version = self.view.apply_version();
        if version >= ApplyVersion::WITH_ALL_FIELDS {
            return Ok(());
        }
        let mut newer = released::newer_words(object, version.number());
        if version < ApplyVersion::WITH_ADMISSION_POLICIES {
            newer.extend(additional_sysctl(object));
        }
        if version < ApplyVersion::WITH_STORAGE_LEDGER {
            newer.extend(comparison(object).into_iter().chain(daemon_set_surge(object)));
        }
        reject_if_any(&newer)
    }

    /// Rejects annotations and Secrets above the size limits of older servers, which as leaders
    /// would reject every change to them.
    pub(super) fn check_supported_sizes(&self, object: &Object) -> Result<(), Refusal> {
        if self.view.apply_version() >= ApplyVersion::WITH_LARGE_OBJECTS {
            return Ok(());
        }
        if object.metadata().map_or(0, size::of_annotations) > SMALL_BYTES_MAX {
            return Err(size_not_yet_supported("annotations", SMALL_BYTES_MAX));
        }
        let data = Secret::from_object(object).into_iter().flat_map(|secret| &secret.data);
        if data.map(|(key, value)| key.len() + value.len()).sum::<usize>() > SMALL_BYTES_MAX {
            return Err(size_not_yet_supported("secrets", SMALL_BYTES_MAX));
        }
        Ok(())
    }
}

/// Returns the error for a size that is allowed once all servers are upgraded.
pub(super) fn size_not_yet_supported(subject: &str, bytes: usize) -> Refusal {
    Refusal::NotYetSupported { feature: format!("{subject} of more than {bytes} bytes") }
}

/// Checks a write for unsupported fields before it is forwarded, because an older leader would drop
/// them silently. Manifests and patches are text, in which the leader itself rejects unknown
/// fields.
pub fn check_before_forwarding(
    version: ApplyVersion,
    identity: &Identity,
    write: &Write,
) -> Result<(), Refusal> {
    if version >= ApplyVersion::WITH_ALL_FIELDS || identity.node().is_some() {
        return Ok(());
    }
    if matches!(write, Write::Patch(request) if request.resize) {
        super::resize::check_version(version)?;
    }
    if version < ApplyVersion::WITH_LARGE_OBJECTS
        && matches!(write, Write::Patch(request) if request.kubernetes.is_some())
    {
        return Err(Refusal::NotYetSupported {
            feature: "patches of the Kubernetes form".to_owned(),
        });
    }
    objects_of(write).into_iter().cloned().try_for_each(|mut object| {
        super::queue::drop_if_unsupported(version, &mut object);
        reject_newer_fields(version, &object)
    })
}

fn objects_of(write: &Write) -> Vec<&Object> {
    match write {
        Write::Create(request) => request.object.iter().collect(),
        Write::Update(request) | Write::UpdateStatus(request) => request.object.iter().collect(),
        Write::Txn(request) => {
            let operations = request.success.iter().chain(&request.failure);
            let objects =
                operations.filter_map(|operation| match operation.operation.as_ref()? {
                    Operation::Create(request) => request.object.as_ref(),
                    Operation::Update(request) | Operation::UpdateStatus(request) => {
                        request.object.as_ref()
                    }
                    Operation::Delete(_) | Operation::Get(_) => None,
                });
            objects.collect()
        }
        Write::Patch(_)
        | Write::Apply(_)
        | Write::Delete(_)
        | Write::DeleteCollection(_)
        | Write::Claim(_) => Vec::new(),
    }
}

fn reject_newer_fields(version: ApplyVersion, object: &Object) -> Result<(), Refusal> {
    let mut newer = released::newer_fields(object, version.number());
    // Preserved fields have no effect, and may be dropped.
    newer.retain(|path| !path.starts_with("metadata.preservedFields"));
    newer.retain(|path| object.kind() != Some(Kind::Lease) || path != "spec.persistent");
    let name = newer_name(object).filter(|_| version < ApplyVersion::WITH_CONTAINERS);
    let name =
        name.or_else(|| relaxed_name(object).filter(|_| version < ApplyVersion::WITH_EXTENSIONS));
    newer.extend(name.map(|name| format!("the name {name}")));
    newer.extend(newer_quota_keys(version, object));
    reject_if_any(&newer)
}

fn reject_if_any(newer: &[String]) -> Result<(), Refusal> {
    if newer.is_empty() {
        return Ok(());
    }
    Err(Refusal::NotYetSupported { feature: newer[..newer.len().min(LISTED_MAX)].join(", ") })
}

/// Finds an operator of a node affinity that matches no node on older servers.
fn comparison(object: &Object) -> Option<String> {
    let affinity = references::spec_of(object)?.affinity.as_ref()?;
    let preferred = affinity.preferred.iter().flat_map(|term| &term.preference);
    let mut requirements =
        affinity.required.iter().chain(preferred).flat_map(|term| &term.match_expressions);
    let found = requirements.find(|requirement| matches!(&*requirement.operator, "Gt" | "Lt"))?;
    Some(format!("the operator {}", found.operator))
}

fn additional_sysctl(object: &Object) -> Option<String> {
    let entries = &references::spec_of(object)?.security_context.as_ref()?.sysctls;
    let mut names = entries.iter().filter_map(|entry| sysctls::safe(&entry.name));
    names.find(|name| sysctls::ADDITIONAL.contains(name)).map(|name| format!("the sysctl {name}"))
}

fn daemon_set_surge(object: &Object) -> Option<String> {
    let strategy = DaemonSet::from_object(object)?.spec.as_ref()?.update_strategy.as_ref()?;
    let surge: Count = strategy.rolling_update.as_ref()?.max_surge.parse().ok()?;
    (!surge.is_zero()).then(|| "maxSurge of a DaemonSet".to_owned())
}

/// Returns the quota keys that older servers would store but not enforce.
fn newer_quota_keys(version: ApplyVersion, object: &Object) -> impl Iterator<Item = String> {
    let spec = ResourceQuota::from_object(object).and_then(|quota| quota.spec.as_ref());
    let keys = spec.into_iter().flat_map(|spec| spec.hard.keys());
    keys.filter(move |key| {
        key.parse().is_ok_and(|resource: QuotaResource| !resource.is_enforced_at(version))
            || (version < ApplyVersion::WITH_EXTENSIONS
                && boss_raft_state::quota::custom_resource(key).is_some())
            || (version < ApplyVersion::WITH_ADMISSION_POLICIES
                && boss_proto::extended_resources::from_quota_key(key).is_some())
    })
    .map(|key| format!("spec.hard[{key:?}]"))
}

/// Returns the name if its kind allows it only since apply version 11.
fn relaxed_name(object: &Object) -> Option<&str> {
    let (kind, name) = (object.kind()?, object.metadata()?.name.as_str());
    let was_valid = if matches!(kind, Kind::Event | Kind::Lease) {
        labels::check_name(name).is_ok()
    } else {
        name.split(':').all(|part| labels::check_dns_name(part).is_ok())
    };
    (!was_valid && kind.check_name(name).is_ok()).then_some(name)
}

/// Returns the name if it is long or contains dots. Older servers would reject every request for
/// such an object.
fn newer_name(object: &Object) -> Option<&str> {
    let name = object.metadata()?.name.as_str();
    let is_older =
        name.len() <= NAME_LEN_MAX && name.split(':').all(|part| labels::check_name(part).is_ok());
    (!is_older).then_some(name)
}
