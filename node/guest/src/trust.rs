//! Makes the programs of a sandbox trust the CA of the node's credential proxy. The files are
//! changed and not mounted over, because package managers replace them.

mod java;

use std::{io, path::Path};

use crate::root_dir::RootDir;

/// `update-ca-certificates` includes this file whenever it rebuilds the bundle.
const CERTIFICATE: &str = "/usr/local/share/ca-certificates/boss-credential-proxy.crt";
/// The equivalent directories of Red Hat's and SUSE's tools.
const ANCHORS: [&str; 2] = ["/etc/pki/ca-trust/source/anchors", "/etc/pki/trust/anchors"];
/// Debian's bundle, which is created in any image that lacks it.
pub const BUNDLE: &str = "/etc/ssl/certs/ca-certificates.crt";
const OTHER_BUNDLES: [&str; 4] = [
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
const SUDOERS: &str = "/etc/sudoers.d/boss-credential-proxy";

/// The variables for programs that have a list of CAs of their own.
pub const VARIABLES: [(&str, &str); 8] = [
    ("SSL_CERT_FILE", BUNDLE),
    ("CURL_CA_BUNDLE", BUNDLE),
    ("GIT_SSL_CAINFO", BUNDLE),
    ("REQUESTS_CA_BUNDLE", BUNDLE),
    ("PIP_CERT", BUNDLE),
    ("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", BUNDLE),
    ("NODE_EXTRA_CA_CERTS", CERTIFICATE),
    ("DENO_CERT", CERTIFICATE),
];

/// Installs a PEM certificate in place of the one from an earlier start, and has sudo keep the
/// given variables. The system's bundle also gets the CAs in `image_bundles`. Does nothing without
/// a certificate. Call it before volumes are mounted.
pub fn install(
    root_dir: &RootDir,
    certificate: &str,
    sudo_variables: &[String],
    image_bundles: &[String],
) -> io::Result<()> {
    if certificate.is_empty() {
        return Ok(());
    }
    let sudoers = format!("Defaults env_keep += \"{}\"\n", sudo_variables.join(" "));
    // An image with an unusual layout must still start, so only the main files are required.
    let _ = root_dir.write(SUDOERS, sudoers.as_bytes());
    let previous = root_dir.read(CERTIFICATE).unwrap_or_default();
    if previous == certificate {
        return Ok(());
    }
    let exists = |path: &&str| root_dir.find(Path::new(path)).is_ok();
    for bundle in OTHER_BUNDLES.into_iter().filter(exists) {
        let _ = add_to_bundle(root_dir, bundle, &previous, certificate);
        if !exists(&BUNDLE) {
            root_dir.link(Path::new(BUNDLE), Path::new(bundle))?;
        }
    }
    for own in image_bundles.iter().filter_map(|path| root_dir.read(path).ok()) {
        if !root_dir.read(BUNDLE).unwrap_or_default().contains(own.trim_end()) {
            root_dir.add_line(BUNDLE, own.trim_end())?;
        }
    }
    let bundle = add_to_bundle(root_dir, BUNDLE, &previous, certificate)?;
    for dir in ANCHORS.into_iter().filter(exists) {
        let _ = root_dir.write(&format!("{dir}/boss-credential-proxy.crt"), certificate.as_bytes());
    }
    java::install(root_dir, certificate, &bundle);
    root_dir.write(CERTIFICATE, certificate.as_bytes())
}

/// Returns the bundle's other certificates.
fn add_to_bundle(
    root_dir: &RootDir,
    path: &str,
    previous: &str,
    certificate: &str,
) -> io::Result<String> {
    let mut bundle = root_dir.read(path).unwrap_or_default();
    // The previous certificate may have the same subject and other name constraints.
    if !previous.is_empty() && bundle.contains(previous) {
        bundle = bundle.replace(previous, "");
        root_dir.write(path, bundle.as_bytes())?;
    }
    // Several of the paths may be links to one file.
    if !bundle.ends_with(certificate) {
        root_dir.add_line(path, certificate.trim_end())?;
    }
    Ok(bundle)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn a_new_certificate_replaces_the_previous_one_and_keeps_those_of_the_image() {
        for bundle in OTHER_BUNDLES.into_iter().chain([BUNDLE]) {
            let root = tempfile::tempdir().unwrap();
            let root_dir = RootDir::new(File::open(root.path()).unwrap().into());
            root_dir.write(bundle, b"public").unwrap();
            for certificate in ["first\n", "second\n", "second\n"] {
                install(&root_dir, certificate, &[], &[]).unwrap();
                assert_eq!(root_dir.read(BUNDLE).unwrap(), format!("public\n{certificate}"));
            }
        }
    }

    #[test]
    fn the_bundle_gets_the_cas_that_the_image_names_once() {
        let root = tempfile::tempdir().unwrap();
        let root_dir = RootDir::new(File::open(root.path()).unwrap().into());
        root_dir.write("/opt/company.crt", b"company\n").unwrap();
        let named = ["/opt/company.crt", "/missing", BUNDLE].map(str::to_owned);
        for certificate in ["first\n", "second\n"] {
            install(&root_dir, certificate, &[], &named).unwrap();
            assert_eq!(root_dir.read(BUNDLE).unwrap(), format!("company\n{certificate}"));
        }
    }
}
