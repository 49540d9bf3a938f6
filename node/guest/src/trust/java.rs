//! Adds a certificate to the trust stores of an image's Java installations, in the JKS format that
//! every version reads. `JAVA_TOOL_OPTIONS` would make each JVM print a notice.

use std::{io, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};

use crate::root_dir::RootDir;

/// The directories whose subdirectories may be Java installations.
const PARENTS: [&str; 5] = ["/usr/lib/jvm", "/usr/lib64/jvm", "/usr/java", "/opt/java", "/opt"];
/// The magic number and the version.
const HEADER: [u8; 8] = [0xfe, 0xed, 0xfe, 0xed, 0, 0, 0, 2];
const TRUSTED_CERTIFICATE: u32 = 2;
/// The checksum covers the well-known password of `cacerts`, and a constant of the format.
const PASSWORD: &str = "changeit";
const SALT: &[u8] = b"Mighty Aphrodite";
/// Of several entries with one alias, the last counts.
const ALIAS: &str = "boss-credential-proxy";

pub(super) fn install(root_dir: &RootDir, certificate: &str, bundle: &str) {
    let Some(certificate) = decode_certificates(certificate).into_iter().next() else { return };
    for parent in PARENTS {
        for name in root_dir.subdirectories(parent).unwrap_or_default() {
            for suffix in ["lib/security", "jre/lib/security"] {
                let dir = format!("{parent}/{name}/{suffix}");
                if root_dir.find(Path::new(&dir)).is_ok() {
                    // Only this installation is affected by a failure.
                    let _ = install_in(root_dir, &dir, &certificate, bundle);
                }
            }
        }
    }
}

/// Extends the store that Java uses. One in another format is overridden by `jssecacerts`, with the
/// certificates of the system's bundle.
fn install_in(root_dir: &RootDir, dir: &str, certificate: &[u8], bundle: &str) -> io::Result<()> {
    let paths = ["jssecacerts", "cacerts"].map(|name| format!("{dir}/{name}"));
    let used = paths.iter().find_map(|path| Some((path, root_dir.read_bytes(path).ok()?)));
    let parsed = used.and_then(|(path, bytes)| Some((path, KeyStore::parse(&bytes)?)));
    let (path, mut store) = parsed.unwrap_or_else(|| (&paths[0], KeyStore::from_bundle(bundle)));
    if store.entries.ends_with(certificate) {
        return Ok(());
    }
    store.add(ALIAS, certificate);
    root_dir.write(path, &store.encode())
}

/// Returns the certificates of a PEM file, without damaged ones. The `pem` crate would reject the
/// whole file, and would add 3 ms to each start for Debian's bundle.
fn decode_certificates(pem: &str) -> Vec<Vec<u8>> {
    let parts: Vec<&str> = pem.split('-').filter(|part| !part.is_empty()).collect();
    let decode = |block: &[&str]| match block {
        ["BEGIN CERTIFICATE", body, "END CERTIFICATE"] => {
            STANDARD.decode(body.split_ascii_whitespace().collect::<String>()).ok()
        }
        _ => None,
    };
    parts.windows(3).filter_map(decode).collect()
}

#[derive(Default)]
struct KeyStore {
    count: u32,
    entries: Vec<u8>,
}

impl KeyStore {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let (count, rest) = bytes.strip_prefix(&HEADER)?.split_first_chunk::<4>()?;
        let (entries, _) = rest.split_last_chunk::<SHA1_OUTPUT_LEN>()?;
        Some(Self { count: u32::from_be_bytes(*count), entries: entries.to_vec() })
    }

    fn from_bundle(bundle: &str) -> Self {
        let mut store = Self::default();
        for (index, certificate) in decode_certificates(bundle).iter().enumerate() {
            store.add(&format!("system-{index}"), certificate);
        }
        store
    }

    fn add(&mut self, alias: &str, certificate: &[u8]) {
        let text = |text: &str| [&(text.len() as u16).to_be_bytes()[..], text.as_bytes()].concat();
        self.count = self.count.saturating_add(1);
        self.entries.extend(TRUSTED_CERTIFICATE.to_be_bytes());
        self.entries.extend(text(alias));
        // The creation time.
        self.entries.extend(0_u64.to_be_bytes());
        self.entries.extend(text("X.509"));
        self.entries.extend((certificate.len() as u32).to_be_bytes());
        self.entries.extend_from_slice(certificate);
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&HEADER[..], &self.count.to_be_bytes()[..], &self.entries[..]].concat();
        let password: Vec<u8> = PASSWORD.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let checksum =
            digest(&SHA1_FOR_LEGACY_USE_ONLY, &[&password[..], SALT, &bytes[..]].concat());
        bytes.extend_from_slice(checksum.as_ref());
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str, body: &str) -> String {
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
    }

    #[test]
    fn the_store_has_every_valid_certificate_of_a_bundle_that_was_edited_by_hand() {
        let bundle = [
            "# A comment\n".to_owned(),
            block("CERTIFICATE", "Zmly\nc3Q="),
            block("CERTIFICATE", "not base64!"),
            block("X509 CRL", "bGlzdA=="),
            block("CERTIFICATE", "  c2Vj\n  b25k ").replace('\n', "\r\n"),
            "-----BEGIN CERTIFICATE-----\nY3V0\n".to_owned(),
            // `cat` joins two lines if the first file does not end with a newline.
            block("CERTIFICATE", "dGhpcmQ=").trim_end().to_owned(),
            block("CERTIFICATE", "Zm91cnRo"),
        ];
        let mut expected = KeyStore::default();
        for (index, certificate) in ["first", "second", "third", "fourth"].iter().enumerate() {
            expected.add(&format!("system-{index}"), certificate.as_bytes());
        }
        assert_eq!(KeyStore::from_bundle(&bundle.concat()).entries, expected.entries);
    }
}
