//! The registry's list of trusted CAs, one of which issues certificates. The list is empty until it
//! is first changed; until then each server and node uses the bundle that it was configured with.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};

use boss_base::pki::{self, CaCertificate};
use boss_proto::{
    limits::AUTHORITIES_MAX,
    v1::{ControlPlaneSpec, SetTrustRequest, TrustResponse, TrustedAuthority},
};
use boss_server_access::error::Error;

/// The holders of certificates, by the id of the issuing CA.
pub(crate) type HoldersByCa = BTreeMap<String, Vec<String>>;

/// The maximum number of holders named in an error.
const HOLDERS_MAX: usize = 5;

/// Returns the list as a response to servers and nodes.
pub(crate) fn to_response(spec: &ControlPlaneSpec, is_recorded: bool) -> TrustResponse {
    let authorities_pem =
        pki::bundle_pem(spec.authorities.iter().map(|authority| authority.certificate.as_ref()));
    TrustResponse {
        authorities_pem,
        issuing_authority: spec.issuing_authority.clone(),
        known: is_recorded,
    }
}

/// Whether the spec already matches the request, as after a retry whose first response was lost.
pub(crate) fn is_applied(spec: &ControlPlaneSpec, request: &SetTrustRequest) -> bool {
    let stored = spec.authorities.iter().map(|authority| &authority.certificate);
    !spec.authorities.is_empty()
        && stored.eq(&request.authorities)
        && spec.issuing_authority == request.issuing_authority
}

/// Replaces the list. `before` is the stored list, or the bundle that servers were configured with.
pub(crate) fn set(
    spec: &mut ControlPlaneSpec,
    request: &SetTrustRequest,
    before: &[CaCertificate],
    in_use: &HoldersByCa,
) -> Result<(), Error> {
    let desired = parse_cas(request)?;
    let ids: Vec<&str> = desired.iter().map(|authority| &*authority.id).collect();
    let seen: BTreeSet<&str> = request.seen.iter().map(String::as_str).collect();
    if before.iter().map(|authority| &*authority.id).collect::<BTreeSet<_>>() != seen {
        return Err(Error::Aborted("the CAs have changed since they were read".to_owned()));
    }
    if !ids.contains(&&*request.issuing_authority) {
        let problem = format!("is {:?}, which is not in the list", request.issuing_authority);
        return Err(Error::invalid("issuingAuthority", problem, "specify a trusted CA"));
    }
    let is_new = |id: &str| before.iter().all(|trusted| trusted.id != id);
    if is_new(&request.issuing_authority) && !request.force {
        return Err(Error::Precondition(
            "a CA must be trusted by all before it signs: add it first, and let it sign in a second step"
                .to_owned(),
        ));
    }
    let missing_ca = in_use.iter().find(|(used, _)| !ids.contains(&&***used) && !request.force);
    if let Some((used, holders)) = missing_ca {
        return Err(Error::Precondition(format!(
            "certificates of CA {used} are in use, by {}: wait until they are renewed (bossctl certs status). To proceed \
             without a node that is gone, revoke its certificates: bossctl certs revoke --node NAME",
            list_holders(holders)
        )));
    }
    spec.authorities = desired
        .iter()
        .map(|authority| TrustedAuthority {
            id: authority.id.clone(),
            certificate: authority.der.clone().into(),
        })
        .collect();
    request.issuing_authority.clone_into(&mut spec.issuing_authority);
    Ok(())
}

fn list_holders(holders: &[String]) -> String {
    let first = holders.iter().take(HOLDERS_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
    match holders.len().saturating_sub(HOLDERS_MAX) {
        0 => first,
        unlisted => format!("{first} and {unlisted} more"),
    }
}

fn parse_cas(request: &SetTrustRequest) -> Result<Vec<CaCertificate>, Error> {
    if request.authorities.is_empty() || request.authorities.len() > AUTHORITIES_MAX {
        let problem =
            format!("has {} CAs, but must have 1 to {AUTHORITIES_MAX}", request.authorities.len());
        return Err(Error::invalid("authorities", problem, ""));
    }
    let mut desired: Vec<CaCertificate> = Vec::new();
    for (index, der) in request.authorities.iter().enumerate() {
        let field = || format!("authorities[{index}]");
        let authority = CaCertificate::read(der)
            .map_err(|error| Error::invalid(field(), error.to_string(), ""))?;
        if desired.iter().any(|other| other.id == authority.id) {
            return Err(Error::invalid(field(), "is listed twice", ""));
        }
        desired.push(authority);
    }
    Ok(desired)
}

#[cfg(test)]
mod tests {
    use boss_base::pki::CertificateAuthority;

    use super::*;

    struct Fixture {
        old: CaCertificate,
        new: CaCertificate,
        spec: ControlPlaneSpec,
    }

    impl Fixture {
        fn new() -> Self {
            let generate =
                |name: &str| CertificateAuthority::generate(name).unwrap().certificate().unwrap();
            Self { old: generate("old"), new: generate("new"), spec: ControlPlaneSpec::default() }
        }

        fn set(
            &mut self,
            list: &[&CaCertificate],
            issuing: &CaCertificate,
            used: &[&CaCertificate],
        ) -> Result<(), String> {
            let before = if self.spec.authorities.is_empty() {
                vec![self.old.clone()]
            } else {
                pki::read_bundle(&to_response(&self.spec, true).authorities_pem).unwrap()
            };
            let request = SetTrustRequest {
                authorities: list.iter().map(|authority| authority.der.clone().into()).collect(),
                issuing_authority: issuing.id.clone(),
                seen: before.iter().map(|authority| authority.id.clone()).collect(),
                force: false,
            };
            let holders = || (1..=7).map(|number| format!("node n{number}")).collect();
            let used = used.iter().map(|authority| (authority.id.clone(), holders())).collect();
            set(&mut self.spec, &request, &before, &used).map_err(|error| error.to_string())
        }
    }

    #[test]
    fn a_ca_is_replaced_in_three_steps_and_none_can_be_skipped() {
        let mut fixture = Fixture::new();
        let old = fixture.old.clone();
        let new = fixture.new.clone();
        let skipped_step = fixture.set(&[&new], &new, &[&old]).unwrap_err();
        assert!(skipped_step.contains("must be trusted by all before it signs"), "{skipped_step}");
        fixture.set(&[&old, &new], &old, &[&old]).unwrap();
        let early = fixture.set(&[&new], &new, &[&old]).unwrap_err();
        assert!(early.contains(&format!("certificates of CA {} are in use", old.id)), "{early}");
        assert!(
            early.contains("by node n1, node n2, node n3, node n4, node n5 and 2 more"),
            "{early}"
        );
        fixture.set(&[&old, &new], &new, &[&old]).unwrap();
        assert!(fixture.set(&[&new], &new, &[&old, &new]).unwrap_err().contains("are in use"));
        fixture.set(&[&new], &new, &[&new]).unwrap();
        assert_eq!(
            pki::read_bundle(&to_response(&fixture.spec, true).authorities_pem).unwrap(),
            [new]
        );
    }

    #[test]
    fn the_list_is_bounded_contains_its_issuer_and_rejects_stale_updates() {
        let mut fixture = Fixture::new();
        let old = fixture.old.clone();
        let new = fixture.new.clone();
        assert!(fixture.set(&[&old], &new, &[]).unwrap_err().contains("not in the list"));
        assert!(fixture.set(&[&old, &old], &old, &[]).unwrap_err().contains("is listed twice"));
        let many: Vec<CaCertificate> = (0..=AUTHORITIES_MAX)
            .map(|number| {
                CertificateAuthority::generate(&number.to_string()).unwrap().certificate().unwrap()
            })
            .collect();
        let refused = fixture.set(&many.iter().collect::<Vec<_>>(), &many[0], &[]).unwrap_err();
        assert!(refused.contains("has 5 CAs, but must have 1 to 4"), "{refused}");
        let stale = SetTrustRequest {
            authorities: vec![old.der.clone().into()],
            issuing_authority: old.id.clone(),
            seen: vec![new.id.clone()],
            force: false,
        };
        let before = [old.clone()];
        let refused = set(&mut fixture.spec, &stale, &before, &HoldersByCa::new()).unwrap_err();
        assert!(matches!(refused, Error::Aborted(_)), "{refused:?}");
        let largest_list: Vec<&CaCertificate> =
            std::iter::once(&old).chain(&many[1..AUTHORITIES_MAX]).collect();
        fixture.set(&largest_list, &old, &[&old]).unwrap();
    }
}
