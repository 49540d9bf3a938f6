//! Generates names from `generateName`. The suffix is unpredictable, but is the same for the same
//! request id and attempt, so that a retry finds the object that it created.

use boss_proto::{
    key::Key,
    kind::Kind,
    limits::NAME_LEN_MAX,
    v1::{Object, RequestId},
};
use boss_raft_state::{
    Digest,
    requests::{RequestKey, RequestLookup},
};
use boss_server_access::error::Refusal;

use super::{AdmissionContext, DEFAULT_NAMESPACE};

const SUFFIX_LEN: usize = 5;
/// Has no vowels or look-alike characters, so that suffixes form no words and are not misread.
const ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Generates the object's name if it has `generateName` and no name.
pub(super) fn generate(context: &AdmissionContext<'_>, object: &mut Object) -> Result<(), Refusal> {
    let kind = object.kind();
    let Some(metadata) = object.metadata_mut() else { return Ok(()) };
    if metadata.generate_name.is_empty() || !metadata.name.is_empty() {
        return Ok(());
    }
    let prefix = metadata.generate_name.clone();
    let field = "metadata.generateName";
    let len_max = kind.map_or(NAME_LEN_MAX, Kind::name_len_max);
    if prefix.len() + SUFFIX_LEN > len_max {
        let problem =
            format!("has {} characters, the limit is {}", prefix.len(), len_max - SUFFIX_LEN);
        return Err(Refusal::invalid(field, problem, ""));
    }
    kind.map_or(Ok(()), |kind| kind.check_name(&format!("{prefix}x")))
        .map_err(|problem| Refusal::invalid(field, problem.to_string(), ""))?;
    let namespace = match kind {
        Some(kind) if kind.is_namespaced() && metadata.namespace.is_empty() => DEFAULT_NAMESPACE,
        _ => &metadata.namespace,
    };
    metadata.name = match context.previously_written_key() {
        Some(key)
            if Some(key.kind) == kind
                && key.namespace == namespace
                && key.name.starts_with(&prefix) =>
        {
            key.name
        }
        _ => format!("{prefix}{}", suffix(context)),
    };
    Ok(())
}

fn suffix(context: &AdmissionContext<'_>) -> String {
    let seed = match &context.request_id {
        Some(RequestId { nonce, .. }) => nonce.to_vec(),
        None => (context.inputs.uid)().as_str().as_bytes().to_vec(),
    };
    let digest = Digest::of(&[
        b"name",
        context.caller.uid.as_bytes(),
        &seed,
        &context.inputs.attempt.to_le_bytes(),
    ]);
    digest.to_bytes()[..SUFFIX_LEN]
        .iter()
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
        .collect()
}

impl AdmissionContext<'_> {
    /// Returns the key of the object that this request has already written, if any. Call it only
    /// after authorizing the request.
    pub(super) fn previously_written_key(&self) -> Option<Key> {
        let id = self.request_id.as_ref()?;
        let seen_revision = boss_proto::ids::Revision(id.seen_revision);
        match self.view.requests().lookup(RequestKey::new(self.caller, id), seen_revision) {
            RequestLookup::Done(effect) => Some(effect.key()),
            RequestLookup::New | RequestLookup::Expired => None,
        }
    }
}
