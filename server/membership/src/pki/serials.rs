//! Expands serial prefixes to full certificate serials. Pure.

use boss_raft_state::credentials::lineage;
use boss_server_access::error::Error;

/// The minimum number of digits in a serial issued by the cluster's CAs, which is enough to
/// identify it.
const SERIAL_DIGITS_MIN: usize = 32;

/// The minimum length of a prefix. A revocation cannot be undone, so a typo must not match.
const PREFIX_LEN_MIN: usize = 4;

/// A certificate that the cluster has a record of.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KnownCertificate {
    pub(crate) serial: String,
    /// The holder as `certs status` shows it, such as node/n1.
    pub(crate) holder: String,
}

/// Returns the full serial of the one lineage that `prefix` matches. User certificates are not
/// recorded, so their serials must be given in full.
pub(crate) fn expand(prefix: &str, certificates: &[KnownCertificate]) -> Result<String, Error> {
    if prefix.len() >= SERIAL_DIGITS_MIN
        || certificates.iter().any(|certificate| certificate.serial == prefix)
    {
        return Ok(prefix.to_owned());
    }
    let mut matching: Vec<&KnownCertificate> =
        certificates.iter().filter(|certificate| certificate.serial.starts_with(prefix)).collect();
    matching.sort_by_key(|certificate| lineage(&certificate.serial));
    matching.dedup_by_key(|certificate| lineage(&certificate.serial));
    match matching[..] {
        [_] if prefix.len() < PREFIX_LEN_MIN => {
            let problem = format!("has only {} digits, which may be a typo", prefix.len());
            let hint = "give at least four digits: bossctl certs status";
            Err(Error::invalid("serial", problem, hint))
        }
        [certificate] => Ok(certificate.serial.clone()),
        [] => {
            let problem = "matches no certificate of a server or node";
            Err(Error::invalid("serial", problem, "give the full serial: bossctl certs status"))
        }
        _ => {
            let holders: Vec<&str> =
                matching.iter().map(|certificate| &*certificate.holder).collect();
            let problem = format!("matches several certificates, of {}", holders.join(" and "));
            Err(Error::invalid("serial", problem, "give more digits: bossctl certs status"))
        }
    }
}

/// Returns the holder of a certificate in the same lineage, or an empty string if there is no
/// record of one.
pub(crate) fn holder(serial: &str, certificates: &[KnownCertificate]) -> String {
    let certificate = certificates.iter().find(|known| lineage(&known.serial) == lineage(serial));
    certificate.map(|certificate| certificate.holder.clone()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_must_match_exactly_one_lineage() {
        let a = "4a".repeat(16);
        let b = format!("4b{}", "0".repeat(30));
        let user = "7c".repeat(16);
        let renewed = format!("{a}00000001");
        let known =
            [(&a, "node/n1"), (&renewed, "node/n1"), (&b, "server/2")].map(|(serial, holder)| {
                KnownCertificate { serial: serial.clone(), holder: holder.to_owned() }
            });
        for (prefix, serial, expected_holder) in [
            ("4a4a", &a, "node/n1"),
            (&renewed, &renewed, "node/n1"),
            ("4b00", &b, "server/2"),
            (&user, &user, ""),
        ] {
            assert_eq!(expand(prefix, &known).as_ref(), Ok(serial));
            assert_eq!(holder(serial, &known), expected_holder);
        }
        let short = expand("4b", &known).unwrap_err().to_string();
        assert!(short.contains("may be a typo"), "{short}");
        let several = expand("4", &known).unwrap_err().to_string();
        assert!(several.contains("several certificates, of node/n1 and server/2"), "{several}");
        let none = expand(&user[..31], &known).unwrap_err().to_string();
        assert!(none.contains("matches no certificate"), "{none}");
    }
}
