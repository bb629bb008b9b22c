//! Hosts and addresses as operators write them: names, IPv4 and IPv6.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use carousel_cluster::config::host_port;

/// The longest name that DNS can hold.
const NAME_BYTES_MAX: usize = 253;

/// The address of a node. An IPv6 host is read with or without brackets, and printed with them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPort {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let malformed = || format!("'{text}' is not HOST:PORT, for example 127.0.0.1:7000");
        let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(malformed)?;
        let host = parse_host(host).map_err(|_| malformed())?;
        if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            return Err(format!(
                "'{text}' is no address that clients and other nodes can reach: name the one of its interface"
            ));
        }
        Ok(Self { host, port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&host_port(&self.host, self.port))
    }
}

/// Checks a host. An IP address is returned in its canonical form, so that equal addresses have equal text.
pub(super) fn parse_host(text: &str) -> Result<String, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Ok(ip.to_canonical().to_string());
    }
    // A resolver would read `10.0.1` as 10.0.0.1.
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    if is_numeric || check_host_name(text).is_err() {
        return Err(format!("'{text}' is not a host name or an IP address"));
    }
    Ok(text.into())
}

/// Checks that a name can stand in a redirection and in `CLUSTER NODES`. The empty name passes.
pub(super) fn check_host_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        return Err(format!(
            "a host name has at most {NAME_BYTES_MAX} letters, digits, hyphens, underscores and dots"
        ));
    }
    Ok(())
}

/// Reads a list of addresses, separated by commas or spaces.
pub(super) fn parse_addresses(words: &[String]) -> Result<Vec<HostPort>, String> {
    words.iter().flat_map(|word| word.split(',')).filter(|text| !text.is_empty()).map(str::parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_both_families_are_addresses() {
        for (text, host, printed) in [
            ("127.0.0.1:7000", "127.0.0.1", "127.0.0.1:7000"),
            ("kv_1.kv-headless.svc.:7000", "kv_1.kv-headless.svc.", "kv_1.kv-headless.svc.:7000"),
            ("[::1]:7000", "::1", "[::1]:7000"),
            ("FD00:0::5:7000", "fd00::5", "[fd00::5]:7000"),
            ("[::ffff:10.0.0.1]:7000", "10.0.0.1", "10.0.0.1:7000"),
        ] {
            let address: HostPort = text.parse().unwrap();
            assert_eq!((&*address.host, address.port, &*address.to_string()), (host, 7000, printed));
        }
    }

    #[test]
    fn what_is_no_address_is_refused() {
        for text in
            ["", "kv", ":7000", "kv:", "kv:0", "kv:65536", "a b:1", "10.0.1:1", "[kv]:1", "::1", "a,b:1"]
        {
            assert!(text.parse::<HostPort>().unwrap_err().contains("is not HOST:PORT"), "{text}");
        }
        for text in ["0.0.0.0:1", "[::]:1"] {
            assert!(
                text.parse::<HostPort>().unwrap_err().contains("name the one of its interface"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_list_is_split_at_commas_and_words() {
        let parsed = parse_addresses(&["a:1,[::1]:2,".into(), "c:3".into()]).unwrap();
        assert_eq!(parsed.iter().map(HostPort::to_string).collect::<Vec<_>>(), ["a:1", "[::1]:2", "c:3"]);
        assert!(parse_addresses(&["a:1,b".into()]).is_err());
    }
}
