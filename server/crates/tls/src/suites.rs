//! Protocol versions and cipher suites, from settings in OpenSSL's syntax.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{self, cipher_suite as suite};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::TlsSettings;

/// Suites with OpenSSL's name, and the other words that select them. In the server's order of preference.
type Table = [(SupportedCipherSuite, &'static str, &'static str)];

/// Words that select every suite of TLS 1.2.
const ALL: [&str; 8] = ["DEFAULT", "ALL", "HIGH", "TLSv1.2", "ECDHE", "EECDH", "kECDHE", "kEECDH"];

/// Fails if a setting leaves nothing to negotiate.
pub(super) fn choose(
    tls: &TlsSettings,
) -> Result<(CryptoProvider, Vec<&'static SupportedProtocolVersion>), String> {
    let tls13 = [
        (suite::TLS13_AES_256_GCM_SHA384, "TLS_AES_256_GCM_SHA384", ""),
        (suite::TLS13_AES_128_GCM_SHA256, "TLS_AES_128_GCM_SHA256", ""),
        (suite::TLS13_CHACHA20_POLY1305_SHA256, "TLS_CHACHA20_POLY1305_SHA256", ""),
    ];
    #[rustfmt::skip]
    let tls12 = [
        (suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, "ECDHE-ECDSA-AES256-GCM-SHA384", "ECDSA aECDSA AES AESGCM AES256"),
        (suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, "ECDHE-RSA-AES256-GCM-SHA384", "aRSA AES AESGCM AES256"),
        (suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDSA aECDSA AES AESGCM AES128"),
        (suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, "ECDHE-RSA-AES128-GCM-SHA256", "aRSA AES AESGCM AES128"),
        (suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-ECDSA-CHACHA20-POLY1305", "ECDSA aECDSA CHACHA20"),
        (suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256, "ECDHE-RSA-CHACHA20-POLY1305", "aRSA CHACHA20"),
    ];
    let versions = versions(&tls.protocols)?;
    let mut cipher_suites = Vec::new();
    if versions.contains(&&TLS13) {
        cipher_suites.extend(select("tls-ciphersuites", &tls.ciphersuites, &tls13)?);
    }
    if versions.contains(&&TLS12) {
        cipher_suites.extend(select("tls-ciphers", &tls.ciphers, &tls12)?);
    }
    #[allow(deprecated, reason = "deprecated only because ring has no post-quantum key exchange")]
    let provider = CryptoProvider { cipher_suites, ..ring::default_provider() };
    Ok((provider, versions))
}

fn versions(setting: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    if setting.trim().is_empty() {
        return Ok(vec![&TLS13, &TLS12]);
    }
    let mut versions = Vec::new();
    for word in setting.split_ascii_whitespace() {
        match word.to_ascii_lowercase().as_str() {
            "tlsv1.3" => versions.push(&TLS13),
            "tlsv1.2" => versions.push(&TLS12),
            // Redis knows these. They are never negotiated.
            "tlsv1" | "tlsv1.1" => {}
            _ => {
                return Err(format!(
                    "tls-protocols: '{word}' is not a protocol: use TLSv1.2, TLSv1.3 or both"
                ));
            }
        }
    }
    if versions.is_empty() {
        return Err("tls-protocols: only TLSv1.2 and TLSv1.3 are supported".into());
    }
    Ok(versions)
}

/// Applies a cipher list. As in OpenSSL, an unknown word selects nothing.
fn select(name: &str, list: &str, table: &Table) -> Result<Vec<SupportedCipherSuite>, String> {
    let list = if list.is_empty() { "DEFAULT" } else { list };
    let (mut chosen, mut banned) = (Vec::new(), Vec::new());
    for word in list.split([':', ',', ' ']) {
        let selector = word.trim_start_matches(['!', '-', '+']);
        let selects = |name: &str, words: &str| {
            selector.split('+').all(|part| {
                part == name || ALL.contains(&part) || words.split_ascii_whitespace().any(|word| word == part)
            })
        };
        for (suite, ..) in table.iter().filter(|(_, name, words)| selects(name, words)) {
            let was_chosen = chosen.contains(suite);
            if word.starts_with(['!', '-', '+']) {
                chosen.retain(|other| other != suite);
            }
            match word.as_bytes()[0] {
                b'!' => banned.push(*suite),
                b'-' => {}
                b'+' => chosen.extend(was_chosen.then_some(*suite)),
                _ => chosen.extend((!was_chosen && !banned.contains(suite)).then_some(*suite)),
            }
        }
    }
    if chosen.is_empty() {
        let names: Vec<_> = table.iter().map(|(_, name, _)| *name).collect();
        return Err(format!("{name} selects no supported cipher suite: choose among {}", names.join(":")));
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn suites(protocols: &str, ciphers: &str) -> Result<Vec<String>, String> {
        let tls =
            TlsSettings { protocols: protocols.into(), ciphers: ciphers.into(), ..TlsSettings::default() };
        Ok(choose(&tls)?.0.cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect())
    }

    #[test]
    fn cipher_lists_are_read_as_openssl_reads_them() {
        assert_eq!(suites("", "").unwrap().len(), 9);
        assert_eq!(suites("TLSv1.1 tlsv1.2", "DEFAULT:!MEDIUM:").unwrap().len(), 6);
        assert_eq!(suites("TLSv1.3", "RC4").unwrap().len(), 3);
        assert_eq!(
            suites("TLSv1.2", "!AES128:ECDHE+aRSA:+AES").unwrap(),
            ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]
        );
    }

    #[test]
    fn settings_that_leave_nothing_to_negotiate_are_refused() {
        assert!(suites("", "RC4").unwrap_err().starts_with("tls-ciphers selects no"));
        assert!(suites("TLSv1.1", "").unwrap_err().contains("only TLSv1.2 and TLSv1.3"));
        assert!(suites("SSLv3", "").unwrap_err().contains("'SSLv3' is not a protocol"));
    }
}
