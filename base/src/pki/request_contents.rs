//! Parses everything that a certificate request asks for, including what Boss would never grant, so
//! that the approver sees all of it.

use x509_parser::{
    asn1_rs::Oid,
    certification_request::X509CertificationRequest,
    cri_attributes::ParsedCriAttribute,
    extensions::{GeneralName, ParsedExtension, X509Extension},
    prelude::FromDer,
    x509::SubjectPublicKeyInfo,
};

use super::Error;

const COMMON_NAME: &str = "2.5.4.3";
const EC_KEY: &str = "1.2.840.10045.2.1";
const P256: &str = "1.2.840.10045.3.1.7";
const P384: &str = "1.3.132.0.34";
const ED25519: &str = "1.3.101.112";
/// The key usage bit for digital signatures.
const DIGITAL_SIGNATURE: u16 = 1;

/// The contents of a certificate request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestContents {
    /// All common names (CN) in the subject.
    pub common_names: Vec<String>,
    /// OIDs of everything else in the subject.
    pub other_subject: Vec<String>,
    /// Subject alternative names with their type: `URI:boss://…`, `DNS:…`.
    pub names: Vec<String>,
    /// Whether a CA certificate is requested.
    pub is_ca: bool,
    /// Whether key usages other than digital signatures are requested.
    pub has_other_key_usages: bool,
    /// Extended key usages: `serverAuth`, `clientAuth`, else an OID.
    pub purposes: Vec<String>,
    /// OIDs of all other extensions and attributes.
    pub extensions: Vec<String>,
    /// The type of the public key.
    pub key: KeyKind,
}

/// The algorithm of a public key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyKind {
    /// ECDSA on P-256.
    P256,
    /// ECDSA on P-384.
    P384,
    /// Ed25519.
    Ed25519,
    /// Anything else, by its OID.
    Other(String),
}

impl RequestContents {
    /// Parses a PKCS#10 request in DER, rejecting trailing data. The request must be signed by its
    /// own key, which proves possession.
    pub fn read(request: &[u8]) -> Result<Self, Error> {
        let bad = |problem: &str| Error::Request(problem.to_owned());
        let (rest, request) =
            X509CertificationRequest::from_der(request).map_err(|error| bad(&error.to_string()))?;
        if !rest.is_empty() {
            return Err(bad("it has trailing data"));
        }
        request.verify_signature().map_err(|_| bad("it is not signed by its own key"))?;
        let info = &request.certification_request_info;
        let mut contents = Self {
            common_names: Vec::new(),
            other_subject: Vec::new(),
            names: Vec::new(),
            is_ca: false,
            has_other_key_usages: false,
            purposes: Vec::new(),
            extensions: Vec::new(),
            key: key_kind(&info.subject_pki),
        };
        for attribute in info.subject.iter_attributes() {
            match (attribute.attr_type().to_id_string(), attribute.as_str()) {
                (oid, Ok(text)) if oid == COMMON_NAME => {
                    contents.common_names.push(text.to_owned())
                }
                (oid, _) => contents.other_subject.push(oid),
            }
        }
        for attribute in info.iter_attributes() {
            match attribute.parsed_attribute() {
                ParsedCriAttribute::ExtensionRequest(requested) => {
                    requested
                        .extensions
                        .iter()
                        .for_each(|extension| contents.add_extension(extension));
                }
                _ => contents.extensions.push(attribute.oid.to_id_string()),
            }
        }
        Ok(contents)
    }

    fn add_extension(&mut self, extension: &X509Extension<'_>) {
        match extension.parsed_extension() {
            ParsedExtension::SubjectAlternativeName(names) => {
                self.names.extend(names.general_names.iter().map(name_text));
            }
            ParsedExtension::BasicConstraints(constraints) => self.is_ca |= constraints.ca,
            ParsedExtension::KeyUsage(usage) => {
                self.has_other_key_usages |= usage.flags & !DIGITAL_SIGNATURE != 0
            }
            ParsedExtension::ExtendedKeyUsage(usage) => {
                let known = [
                    (usage.server_auth, "serverAuth"),
                    (usage.client_auth, "clientAuth"),
                    (usage.any, "any"),
                    (usage.code_signing, "codeSigning"),
                    (usage.email_protection, "emailProtection"),
                    (usage.time_stamping, "timeStamping"),
                    (usage.ocsp_signing, "OCSPSigning"),
                ];
                let known = known
                    .into_iter()
                    .filter(|(requested, _)| *requested)
                    .map(|(_, name)| name.to_owned());
                self.purposes.extend(known.chain(usage.other.iter().map(Oid::to_id_string)));
            }
            _ => self.extensions.push(extension.oid.to_id_string()),
        }
    }
}

fn name_text(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::URI(uri) => format!("URI:{uri}"),
        GeneralName::DNSName(name) => format!("DNS:{name}"),
        other => format!("{other:?}"),
    }
}

fn key_kind(key: &SubjectPublicKeyInfo<'_>) -> KeyKind {
    let algorithm = key.algorithm.algorithm.to_id_string();
    let curve = key
        .algorithm
        .parameters
        .as_ref()
        .and_then(|parameters| Oid::try_from(parameters.clone()).ok());
    match (algorithm.as_str(), curve.map(|curve| curve.to_id_string()).as_deref()) {
        (EC_KEY, Some(P256)) => KeyKind::P256,
        (EC_KEY, Some(P384)) => KeyKind::P384,
        (ED25519, None) => KeyKind::Ed25519,
        _ => KeyKind::Other(algorithm),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    };

    use super::*;
    use crate::pki::{CertificateRequest, generate_key};

    fn parse_request(edit: impl FnOnce(&mut CertificateParams)) -> RequestContents {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        edit(&mut params);
        let request = params.serialize_request(&generate_key().unwrap()).unwrap();
        RequestContents::read(request.der()).unwrap()
    }

    #[test]
    fn every_requested_property_is_reported() {
        let plain = parse_request(|_| {});
        assert_eq!((plain.names.len(), plain.key.clone()), (0, KeyKind::P256));
        assert!(
            parse_request(|params| params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained))
                .is_ca
        );
        assert!(
            parse_request(|params| params.key_usages = vec![KeyUsagePurpose::KeyCertSign])
                .has_other_key_usages
        );
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::Any];
        assert_eq!(
            parse_request(|params| params.extended_key_usages = usages).purposes,
            ["serverAuth", "any"]
        );
        let custom = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        assert_eq!(
            parse_request(|params| params.custom_extensions = vec![custom]).extensions,
            ["1.2.3.4"]
        );
        let organization = |params: &mut CertificateParams| {
            params.distinguished_name.push(rcgen::DnType::OrganizationName, "system:admins");
        };
        assert_eq!(parse_request(organization).other_subject, ["2.5.4.10"]);
        let own = CertificateRequest::generate("n1", &["boss://c/node/n1".to_owned()]).unwrap();
        let own = RequestContents::read(&own.der).unwrap();
        assert_eq!(
            (own.common_names, own.names),
            (vec!["n1".to_owned()], vec!["URI:boss://c/node/n1".to_owned()])
        );
    }

    #[test]
    fn a_corrupt_request_or_one_with_trailing_data_is_rejected() {
        let mut request = CertificateRequest::generate("n1", &[]).unwrap().der;
        RequestContents::read(&request).unwrap();
        request.push(0);
        assert!(RequestContents::read(&request).is_err(), "trailing data must be rejected");
        request.pop();
        let last = request.len() - 1;
        request[last] ^= 1;
        assert!(RequestContents::read(&request).is_err(), "a wrong signature must be rejected");
    }
}
